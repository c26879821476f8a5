"""Lists the files to import from a folder that has one for each tenant, and derives a database name
from each file name."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from protocol.ids import DatabaseName, InvalidName
from runtime.common.machine import lookup
from torpor.cli.errors import Failed
from torpor.cli.output import echo

_EXTENSIONS: Final = ("db", "db3", "sqlite", "sqlite3", "sql", "dump")
_SOURCE: Final = re.compile(rf"(.+)\.(?:{'|'.join(_EXTENSIONS)})(?:\.gz)?", re.IGNORECASE)
_AUXILIARY_SUFFIXES: Final = ("-wal", "-shm", "-journal")
"""The suffixes of SQLite's auxiliary files. Such a file is read together with its database, and is
not a source itself."""


def tenants(folder: Path, app: str, pattern: str) -> dict[str, Path]:
    """Return the files of a folder by the names of their databases. A name is ``pattern`` with the
    file's name, less its extensions, in place of ``*``. Other entries are listed on standard error.
    Raises :class:`Failed` if a name is invalid or ambiguous, so that nothing is imported then."""
    try:
        entries = sorted(folder.iterdir())
    except OSError as error:
        raise Failed(f"{folder} cannot be read: {error.strerror}") from None
    endings = ", ".join(f".{extension}" for extension in _EXTENSIONS)
    files: dict[str, Path] = {}
    for entry in entries:
        if entry.name.startswith(".") or entry.name.endswith(_AUXILIARY_SUFFIXES):
            continue
        if lookup.is_dir(entry) or not (match := _SOURCE.fullmatch(entry.name)):
            echo(f"skipped {entry}: it is not a file that ends with {endings}", err=True)
            continue
        name = pattern.replace("*", match[1])
        try:
            DatabaseName(app, name)
        except InvalidName as error:
            raise Failed(f"{entry}: {error}. Rename the file; nothing was imported") from None
        if name in files:
            raise Failed(f"{files[name]} and {entry} would both become {app}/{name}: remove one")
        files[name] = entry
    if not files:
        raise Failed(f"{folder} has no file that ends with {endings}")
    return files
