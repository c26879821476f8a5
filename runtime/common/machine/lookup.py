"""Looks for files, and raises OSError if a disk error leaves the answer unknown.

The methods of ``pathlib`` with the same purpose report such a file as missing. A node would then
take a damaged replica for an intact one, or a replica with data for an empty one.
"""

from __future__ import annotations

import fnmatch
import os
import stat
from contextlib import suppress
from pathlib import Path


def exists(path: Path | str) -> bool:
    return _mode(path) is not None


def is_file(path: Path) -> bool:
    return stat.S_ISREG(_mode(path) or 0)


def is_dir(path: Path) -> bool:
    return stat.S_ISDIR(_mode(path) or 0)


def matching(directory: Path, pattern: str) -> list[Path]:
    """Return the paths below ``directory`` that match a pattern such as ``*/meta.json``. The
    pattern must not contain ``**``. Subdirectories that this user may not read, such as
    ``lost+found``, are skipped."""
    part, _, rest = pattern.partition("/")
    if "*" in part or "[" in part:
        names = [entry.name for entry in _entries(directory)]
        found = [directory / name for name in fnmatch.filter(names, part)]
    else:
        found = [directory / part] if exists(directory / part) else []
    if not rest:
        return found
    deeper: list[Path] = []
    for parent in found:
        with suppress(PermissionError):
            deeper += matching(parent, rest)
    return deeper


def below(directory: Path) -> list[Path]:
    """Return all paths at any depth below ``directory``, without following symbolic links."""
    found: list[Path] = []
    for entry in _entries(directory):
        found.append(path := directory / entry.name)
        if entry.is_dir(follow_symlinks=False):
            found += below(path)
    return found


def _mode(path: Path | str) -> int | None:
    try:
        return os.stat(path).st_mode  # noqa: PTH116
    except FileNotFoundError, NotADirectoryError:
        return None


def _entries(directory: Path) -> list[os.DirEntry[str]]:
    """Return a directory's entries. It has none if it is missing, or has just been deleted."""
    try:
        with os.scandir(directory) as entries:
            return list(entries)
    except FileNotFoundError, NotADirectoryError:
        return []
