"""Makes the files that commands write survive a power cut. All functions raise OSError.

The server has its own such functions, but the client is installed without it.
"""

from __future__ import annotations

import errno
import os
from pathlib import Path


def sync_name(path: Path) -> None:
    """Force the name of a file or a directory to the disk, where that is possible. Windows opens no
    directory, and some network file systems sync none."""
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
