"""Causes a fault before any one of the file operations of this process, and notes what a power cut
could undo. Unlike ``tests/syscalls.py`` it needs no tracer, so a test can afford to try every call.
It does not see the calls of SQLite and obstore, which are not made in Python."""

from __future__ import annotations

import errno
import io
import os
import threading
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from tests.sync_trace import SyncTrace

_READING = ("stat", "listdir", "scandir", "pread")
_CHANGING = ("open", "mkdir", "link", "rename", "replace", "unlink", "rmdir", "pwrite", "sendfile")
_SYNCING = ("fsync", "fdatasync")


def io_error() -> None:
    raise OSError(errno.EIO, "Input/output error")


def _path_of(file: Any, directory: int | None = None) -> Path:
    if isinstance(file, int):
        return Path(f"/proc/self/fd/{file}").readlink()
    return Path(os.fsdecode(file)) if directory is None else _path_of(directory) / file


class Disk(SyncTrace):
    """Calls ``fault`` before the ``nth`` call on a file below ``root``. ``struck`` describes that
    call, once it has been made."""

    def __init__(self, root: Path, nth: int = 0, fault: Callable[[], object] = io_error) -> None:
        super().__init__(root)
        self._remaining = nth
        self._fault = fault
        self._lock = threading.RLock()
        self.struck = ""

    @property
    def at_risk(self) -> set[str]:
        """The existing paths that a power cut could remove or tear."""
        return {path for path in self.unsynced if (self._root / path).exists()}

    @contextmanager
    def watching(self) -> Generator[None]:
        SyncTrace.__init__(self, self._root)  # What exists by now counts as durable.
        with pytest.MonkeyPatch.context() as patch:
            for name in (*_READING, *_CHANGING):
                patch.setattr(os, name, self._watched(name, getattr(os, name)))
            for name in _SYNCING:  # A real sync would only take time.
                patch.setattr(os, name, self._watched(name, lambda _: None))
            patch.setattr(io, "open", self._open)
            yield

    def _watched(self, name: str, function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any, **options: Any) -> Any:
            path = _path_of(arguments[0], options.get("dir_fd"))
            if not path.is_relative_to(self._root):
                return function(*arguments, **options)
            with self._lock:
                self._remaining -= 1
                if self._remaining == 0:
                    self.struck = f"{name} {path}"
                    self._fault()
                result = function(*arguments, **options)
                if name not in _READING and (name != "open" or arguments[1] & os.O_CREAT):
                    target = Path(arguments[1]) if name in ("link", "rename", "replace") else path
                    paths = (path.relative_to(self._root), target.relative_to(self._root))
                    self._apply(name.replace("replace", "rename"), *paths)
            return result

        return call

    def _open(self, path: Any, mode: str = "r", buffering: int = -1, *more: Any) -> Any:
        if "b" not in mode:
            return open(path, mode, buffering, *more)  # noqa: PTH123

        class File(io.FileIO):
            readinto = self._watched("pread", io.FileIO.readinto)
            readall = self._watched("pread", io.FileIO.readall)
            write = self._watched("pwrite", io.FileIO.write)

            def __fspath__(self) -> str:
                return str(path)

        file = File(path, mode, opener=lambda name, flags: os.open(name, flags, 0o666))
        if not buffering:
            return file
        return io.BufferedReader(file) if mode == "rb" else io.BufferedWriter(file)


def at_each_call(root: Path, fault: Callable[[], object] = io_error) -> Iterator[Disk]:
    """Yield a disk with a fault at the first call, then one with a fault at the second, and so on.
    The last one has seen the whole operation without a fault."""
    for nth in count(1):
        yield (disk := Disk(root, nth, fault))
        if not disk.struck:
            assert nth > 1, "the operation has made no call"
            return
