"""Makes the files that commands write survive a power cut. All functions raise OSError.

The server has its own such functions, but the client is installed without it.
"""

from __future__ import annotations

import errno
import os
from pathlib import Path


def sync_name(path: Path) -> None:
    """Sync the directory that contains ``path``, so that its entry survives a power cut. This does
    nothing where it is impossible: Windows cannot open a directory, and some network file systems
    cannot sync one."""
    try:
        descriptor = os.open(path.parent, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
    except OSError as error:
        if error.errno not in (errno.EACCES, errno.EINVAL):
            raise


def make_directory(path: Path, mode: int = 0o777) -> None:
    """Create a directory and its missing parents durably."""
    missing = [directory for directory in (path, *path.parents) if not directory.exists()]
    path.mkdir(mode, parents=True, exist_ok=True)
    for directory in missing:
        sync_name(directory)
