"""Keeps the C library's allocator from holding memory that the process does not use."""

from __future__ import annotations

import ctypes
from typing import Final

_M_ARENA_MAX: Final = -8
"""The number of this parameter in glibc's ``malloc.h``."""


def use_one_arena() -> None:
    """Let all threads of this process allocate from one arena. Call this before the first thread.

    glibc makes up to eight arenas for each core, and each keeps the memory of its busiest moment.
    A node's threads come and go, so it would grow until each arena has had its largest job. Python
    runs one thread at a time, so further arenas gain little. musl has no arenas and no ``mallopt``.
    """
    if (mallopt := getattr(ctypes.CDLL(None), "mallopt", None)) is not None:
        mallopt(_M_ARENA_MAX, 1)


def release_free_pages() -> None:
    """Return the unused pages of the heap to the kernel, which takes about a millisecond.

    By itself, glibc only shortens the heap at its end. One small object there keeps all the buffers
    that were freed below it, so the process would grow with each new peak of its load, and never
    shrink. musl has no ``malloc_trim``, and needs none.
    """
    if (malloc_trim := getattr(ctypes.CDLL(None), "malloc_trim", None)) is not None:
        malloc_trim(0)
