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

from runtime.common.machine import lookup

DIRECTORY: Final = ".uploads"
"""The name of the folder for uploads, in the data directory."""
UPLOADED: Final = "uploaded"
"""The name of the file that the client has sent, within the directory of an import."""
INNER: Final = "copy/inner"
"""The relative path of the plain SQLite file that a sandbox builds from the upload. Its directory
is the only one in which that sandbox may write."""
BUILT: Final = "built"
"""The name of the finished file for rqlited. A second sandbox builds it, by storing the pages of
:data:`INNER` as rows (:mod:`runtime.common.pages.layout`)."""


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
    for path in {file.parent for file in lookup.matching(uploads, "*/*")}:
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
