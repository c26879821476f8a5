"""Files that exist only in memory, and have no name in any directory."""

from __future__ import annotations

import ctypes
import os
from typing import Final

_CLOSE_ON_EXEC: Final = 1
_memfd_create: Final = ctypes.CDLL(None, use_errno=True).memfd_create
"""The C library's ``memfd_create``. Python has ``os.memfd_create`` only if it was built against
glibc 2.27 or later, and conda-forge's Python is not."""


def create(name: str) -> int:
    """Create an empty file in memory, and return its descriptor, which is closed on exec. ``name``
    is only a label that appears in ``/proc``. Raises OSError."""
    descriptor: int = _memfd_create(name.encode(), _CLOSE_ON_EXEC)
    if descriptor < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return descriptor
