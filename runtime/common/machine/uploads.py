"""The directories in which a gateway worker keeps the files of one import, for its node to read.

The worker locks a directory while it uses it. So those of a worker that was killed can be told
from the others, and deleted.
"""

from __future__ import annotations

import fcntl
import os
import secrets
import shutil
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from runtime.common.machine.directories import matching

DIRECTORY: Final = ".uploads"
"""The name of the folder for uploads, in the data directory."""
UPLOADED: Final = "uploaded"
"""The file as the client has sent it."""
INNER: Final = "copy/inner"
"""The inner file that a sandbox has built from that, in the only directory where it may write."""
BUILT: Final = "built"
"""The outer file in which a second sandbox has stored its pages."""


@contextmanager
def place(uploads: Path) -> Generator[Path]:
    """Create and lock a new directory below ``uploads``, and delete it when the block ends. Raises
    OSError."""
    uploads.mkdir(mode=0o700, exist_ok=True)
    path = uploads / secrets.token_hex(16)
    path.mkdir(mode=0o700)
    try:
        with _locked(path):
            yield path
    finally:
        shutil.rmtree(path, ignore_errors=True)


def sweep(uploads: Path) -> None:
    """Delete the directories that no worker has locked. An empty directory is left alone, because
    its worker may be about to lock it."""
    for path in {file.parent for file in matching(uploads, "*/*")}:
        with suppress(OSError), _locked(path):
            shutil.rmtree(path)


@contextmanager
def _locked(path: Path) -> Generator[None]:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield
    finally:
        os.close(descriptor)
