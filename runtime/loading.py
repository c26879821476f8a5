"""Loads the code of a process that serves with less work. Loading is most of its start."""

from __future__ import annotations

import gc
import os
import sys
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, cast

_UNUSED: Final = ("rich", "httpx._main")
"""structlog loads rich, and httpx its own command, only because they are installed. Both do without
what is missing, and a process that serves uses neither."""


@contextmanager
def uncollected() -> Generator[None]:
    """Nobody looks for garbage while this context lasts: loading makes none. What was loaded stays
    as long as the process, so later searches pass it over."""
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


@contextmanager
def lean() -> Generator[None]:
    """The same, for the first code of a process. It also does without what only takes time."""
    modules = cast("dict[str, Any]", sys.modules)
    modules.update(dict.fromkeys(_UNUSED))  # to Python, None is a module that is not installed
    with uncollected():
        yield


def same_release() -> dict[str, str]:
    """Our environment, with our own code first in the path, so that a process that we start has the
    same release as this one. Neither it nor its children load code from the working directory
    (F231)."""
    root = str(Path(__file__).resolve().parents[1])
    path = os.environ.get("PYTHONPATH")
    path = f"{root}{os.pathsep}{path}" if path else root
    return os.environ | {"PYTHONPATH": path, "PYTHONSAFEPATH": "1"}
