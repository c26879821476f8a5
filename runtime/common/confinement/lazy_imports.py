"""Completes the imports that Python has deferred, because a confined process can open no module.

From Python 3.15 on, the standard library imports some modules on their first use (PEP 810)."""

from __future__ import annotations

import sys
from contextlib import suppress
from functools import cache


@cache
def complete() -> None:
    """Import all that the loaded modules have deferred. Only the first call does anything, so a
    fork server can make it for its children."""
    if sys.version_info < (3, 15):
        return
    from types import LazyImportType

    completed = set[str]()
    while new_names := sys.modules.keys() - completed:
        completed |= new_names
        for module in [sys.modules[name] for name in new_names]:
            for attribute, value in list(getattr(module, "__dict__", {}).items()):
                if type(value) is LazyImportType:
                    with suppress(ImportError):  # The module may be for another system.
                        getattr(module, attribute)
