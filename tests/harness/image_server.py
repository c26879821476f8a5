"""Serves the image of one disk through FUSE: ``python image_server.py FUSE CONTENTS DELAY``.

The arguments are descriptors: of a mounted ``/dev/fuse``, of the file that stores the image, and of
a file with one double, the seconds that a flush takes. A loop device turns each flush of its disk
into an fsync of the image. The server ends when the kernel releases the mount.

Only this program loads libfuse, so the tests can be collected without it.
"""

from __future__ import annotations

import os
import stat
import struct
import sys
import time
from typing import Any, Final

import mfusepy

_POLL_INTERVAL: Final = 0.002


class Image:
    """A file system whose root is a single file."""

    use_ns = True

    def __init__(self, contents: int, delay: int) -> None:
        self._contents = contents
        self._delay = delay
        self._owner = os.getppid()

    def getattr(self, path: str, handle: int | None = None) -> dict[str, Any]:
        size = os.fstat(self._contents).st_size
        return {"st_mode": stat.S_IFREG | 0o600, "st_nlink": 1, "st_size": size}

    def read(self, path: str, size: int, offset: int, handle: int) -> bytes:
        return os.pread(self._contents, size, offset)

    def write(self, path: str, data: bytes, offset: int, handle: int) -> int:
        return os.pwrite(self._contents, data, offset)

    def fsync(self, path: str, datasync: int, handle: int) -> None:
        """Wait for the delay, which may change meanwhile. The wait also ends if the test has died,
        because a disk that hangs cannot be unmounted."""
        began = time.monotonic()
        while os.getppid() == self._owner:
            (delay,) = struct.unpack("d", os.pread(self._delay, 8, 0))
            if time.monotonic() >= began + delay:
                return
            time.sleep(_POLL_INTERVAL)


if __name__ == "__main__":
    fuse, contents, delay = map(int, sys.argv[1:])
    os.nice(-10)  # A real disk does not slow down when the CPUs are busy.
    mfusepy.FUSE(Image(contents, delay), f"/dev/fd/{fuse}", foreground=True, nothreads=True)
