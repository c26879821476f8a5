"""Finds out from real system calls what a power cut could undo. This needs strace.

It goes by POSIX, which promises less than ext4 does. The contents of a file are durable once that
file is synced, and the creation, renaming or deletion of a name once its directory is synced.
"""

from __future__ import annotations

import os
import re
import subprocess
import tempfile
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

_CALLS: Final = (
    "/^(open|mkdir|link|unlink|rename)(at2?)?$,/^rmdir$,"
    "write,writev,pwrite64,ftruncate,sendfile,fsync,fdatasync,syncfs"
)
_LINE: Final = re.compile(r"\d+ +(\w+?)(?:at2?)?\((.*)\) += \d")
_DESCRIPTOR: Final = re.compile(r"\d+<(.*?)>(?!\(deleted)")
_NAME: Final = re.compile(r'(?:<([^>]*)>, )?"([^"]*)"')


class SyncTrace:
    """The changes below one directory. All paths are relative to it."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._existing = {
            Path(directory, name).relative_to(root)
            for directory, folders, files in os.walk(root)
            for name in (*folders, *files)
        }
        self._unsynced_names: set[Path] = set()
        self._unsynced_contents: set[Path] = set()
        self._removals: list[tuple[str, set[Path]]] = []
        self.torn: set[str] = set()
        """The files that got their name from a rename or a link before they were synced."""

    @property
    def unsynced(self) -> set[str]:
        """The paths whose creation, contents or deletion a power cut could undo at the end."""
        return {*map(str, self._unsynced_names | self._unsynced_contents)}

    def unsynced_at_removal(self, pattern: str) -> set[str]:
        """Return the existing paths that were not durable when a path that matches this regular
        expression was deleted or moved away."""
        moments = [paths for removed, paths in self._removals if re.search(pattern, removed)]
        assert moments, f"nothing like {pattern} was removed"
        return {str(path) for paths in moments for path in paths}

    def read(self, line: str) -> None:
        """Apply one line of strace's output."""
        if (parsed := _LINE.match(line)) is None:
            return
        call, arguments = parsed.groups()
        if call in ("open", "mkdir", "link", "unlink", "rename", "rmdir"):
            paths = [Path(*parts) for parts in _NAME.findall(arguments)]
        else:
            paths = [*map(Path, _DESCRIPTOR.findall(arguments)[:1])]
        if call == "open" and "O_CREAT" not in arguments:
            return
        if paths and all(path.is_relative_to(self._root) for path in paths):
            self._apply(call, paths[0].relative_to(self._root), paths[-1].relative_to(self._root))

    def _apply(self, call: str, path: Path, target: Path) -> None:
        match call:
            case "open" | "mkdir":
                if path not in self._existing:
                    self._existing.add(path)
                    self._unsynced_names.add(path)
            case "link" | "rename":
                self._unsynced_contents.discard(target)
                if path in self._unsynced_contents:
                    self.torn.add(str(target))
                    self._unsynced_contents.add(target)
                if call == "rename":
                    self._remove(path)
                self._existing.add(target)
                self._unsynced_names.add(target)
            case "unlink" | "rmdir":
                self._remove(path)
            case "fsync" | "fdatasync":
                self._unsynced_contents.discard(path)
                self._unsynced_names -= {
                    name for name in self._unsynced_names if name.parent == path
                }
            case "syncfs":
                self._unsynced_contents.clear()
                self._unsynced_names.clear()
            case _:
                self._unsynced_contents.add(path)

    def _remove(self, path: Path) -> None:
        for paths in (self._existing, self._unsynced_names, self._unsynced_contents):
            paths -= {below for below in paths if f"{below}/".startswith(f"{path}/")}
        at_risk = (self._unsynced_names | self._unsynced_contents) & self._existing
        self._removals.append((str(path), at_risk))
        self._unsynced_names.add(path)


@contextmanager
def traced(root: Path, pid: int = 0) -> Generator[SyncTrace]:
    """Trace all threads of a process, by default of this one, but not the programs that it starts.
    The result is filled in when the block has ended."""
    trace = SyncTrace(root)
    with tempfile.NamedTemporaryFile("r") as output:
        options = ["-fyz", "-s0", "--detach-on=execve", f"--trace={_CALLS}", "-o", output.name]
        # strace reports a signal or a thread's exit in the middle of another thread's call. That
        # breaks the line of the call, and a sync would be missed.
        options += ["--signal=none", "--quiet=exit"]
        command = ["strace", *options, "-p", str(pid or os.getpid())]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as tracer:
            try:
                assert tracer.stderr is not None
                assert "attached" in (said := tracer.stderr.readline()), said
                yield trace
            finally:
                tracer.terminate()
                tracer.communicate()
        for line in output:
            trace.read(line)
