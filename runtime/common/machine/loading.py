"""Makes imports cheaper, because they take most of the start-up time of a node or worker."""

from __future__ import annotations

import gc
import os
import sys
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, cast

_UNUSED: Final = ("rich", "httpx._main")
"""Optional modules that structlog and httpx import if they are installed. Servers use neither."""


@contextmanager
def uncollected() -> Generator[None]:
    """Suspend garbage collection during imports, then freeze the loaded objects so that later
    collections skip them."""
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


@contextmanager
def lean() -> Generator[None]:
    """Like :func:`uncollected`, but also prevent this process from ever importing the optional
    modules in :data:`_UNUSED`."""
    modules = cast("dict[str, Any]", sys.modules)
    modules.update(dict.fromkeys(_UNUSED))  # to Python, None is a module that is not installed
    with uncollected():
        yield


def same_release() -> dict[str, str]:
    """Return an environment in which a child process imports the same Torpor release as this one,
    and nothing from the working directory."""
    root = str(Path(__file__).resolve().parents[3])
    path = os.environ.get("PYTHONPATH")
    path = f"{root}{os.pathsep}{path}" if path else root
    return os.environ | {"PYTHONPATH": path, "PYTHONSAFEPATH": "1"}
