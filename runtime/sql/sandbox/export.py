"""The process that writes a database as a plain SQLite file, for an export.

The inner file is not sent as it is, because its pages reserve bytes, and may have remains of
deleted rows. Copying it makes SQLite evaluate the tenant's definitions, so this process reads only
its files and writes in one folder.
"""

from __future__ import annotations

import os
import socket
import sys
from pathlib import Path
from typing import Final

from runtime.pages import convert
from runtime.pages.outer import Damaged, OuterFile, opened
from runtime.sql.sandbox import limits
from runtime.sql.sandbox.framing import READY, send
from runtime.sql.sandbox.sqlite_file import connected

_MEMORY: Final = 1 << 30


def export(outer: OuterFile, into: Path) -> None:
    """Write the tenant's database to the new file ``into``. A second copy is beside it meanwhile.
    Raises apsw.Error, OSError, and what the reads of ``outer`` raise."""
    # From a file that it may not write, SQLite copies a table with a CHECK in another way: its rows
    # get new ids, and a generated column is an error.
    inner = into.with_name(f".{into.name}.inner")
    try:
        metadata = convert.unwrap(outer, inner)
        with connected(inner) as database:
            database.execute("PRAGMA trusted_schema = OFF; PRAGMA synchronous = OFF")
            # Unlike VACUUM, this keeps all row ids.
            database.execute("VACUUM INTO ?", [f"{into.absolute().as_uri()}?reserve=0"])
    finally:
        inner.unlink(missing_ok=True)
    convert.append_trailer(into, metadata)


def main(into: Path, files: list[Path]) -> None:
    """Export the :class:`OuterFile` at the paths ``files``. The process sends one message when it
    is confined. Its second message is empty if the copy is whole, and otherwise says how the
    replica is damaged."""
    channel = socket.socket(fileno=sys.stdin.fileno())
    limits.end_with(os.getppid())
    limits.confine(limits.Allowance(_MEMORY, directory=into.parent, readable=tuple(files)))
    send(channel, READY)
    try:
        with opened(*files) as outer:
            export(outer, into)
    except Damaged as damage:
        send(channel, str(damage).encode())
    else:
        send(channel, b"")


if __name__ == "__main__":
    main(Path(sys.argv[1]), [*map(Path, sys.argv[2:])])
