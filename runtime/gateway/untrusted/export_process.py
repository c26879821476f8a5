"""The process that copies the file of a database for an export.

The file itself must not be sent: its free pages hold rows that were deleted. SQLite reads the
definitions of strangers to copy it, so this process may read one file and write in one folder.

Python's own SQLite may be older than that of rqlited, and then cannot read every schema (F246).
"""

from __future__ import annotations

import os
import shutil
import socket
import sys
from contextlib import closing
from pathlib import Path
from typing import Any, Final

import apsw

from runtime.gateway.sql.present import NEEDED, unmarked
from runtime.gateway.untrusted import limits
from runtime.gateway.untrusted.framing import READY, send
from runtime.machine import landlock

_MEMORY: Final = 1 << 30


def unmark(file: Path) -> None:
    """Give defaults and triggers the present time back, so that they work in any SQLite (R26)."""
    with closing(apsw.Connection(str(file))) as database:
        cursor: Any = database.cursor()  # apsw's own hints name a class that Python 3.11 has not
        cursor.execute("PRAGMA trusted_schema = OFF; PRAGMA writable_schema = ON")
        marked = "SELECT rowid, sql FROM sqlite_schema WHERE instr(sql, ?)"
        plain = [(unmarked(sql), row) for row, sql in cursor.execute(marked, [NEEDED])]
        with database:
            cursor.executemany("UPDATE sqlite_schema SET sql = ? WHERE rowid = ?", plain)


def main(sealed: Path, into: Path) -> None:
    """It sends one message when it begins, and another one when the copy is whole."""
    channel = socket.socket(fileno=sys.stdin.fileno())
    limits.end_with(os.getppid())
    limits.confine_to(((sealed, landlock.READ), (into.parent, landlock.OWN)), _MEMORY)
    send(channel, READY)
    # From a file that it may not write, SQLite copies a table with a CHECK in another way: its rows
    # get new ids, and a generated column is an error (F248).
    own = sealed if sealed.parent == into.parent else shutil.copyfile(sealed, f"{into}-source")
    with closing(apsw.Connection(str(own))) as database:
        cursor: Any = database.cursor()
        cursor.execute("PRAGMA trusted_schema = OFF; PRAGMA synchronous = OFF")
        cursor.execute("VACUUM INTO ?", [str(into)])
    unmark(into)
    send(channel, READY)


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]))
