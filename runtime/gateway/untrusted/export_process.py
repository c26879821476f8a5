"""The process that copies the file of a database for an export.

The file itself must not be sent: its free pages hold rows that were deleted. SQLite reads the
definitions of strangers to copy it, so this process may read one file and write in one folder.
"""

from __future__ import annotations

import os
import socket
import sqlite3
import sys
from contextlib import closing
from pathlib import Path
from typing import Final

from runtime.gateway.sql.present import NEEDED, unmarked
from runtime.gateway.untrusted import limits
from runtime.gateway.untrusted.framing import READY, send
from runtime.machine import landlock

_MEMORY: Final = 1 << 30


def unmark(file: Path) -> None:
    """Give defaults and triggers the present time back, so that they work in any SQLite (R26)."""
    with closing(sqlite3.connect(file, isolation_level=None)) as database:
        database.create_function("unmarked", 1, unmarked)
        database.executescript("PRAGMA trusted_schema = OFF; PRAGMA writable_schema = ON")
        database.execute(
            "UPDATE sqlite_schema SET sql = unmarked(sql) WHERE instr(sql, ?)", [NEEDED]
        )


def main(sealed: Path, into: Path) -> None:
    """It sends one message when it begins, and another one when the copy is whole."""
    channel = socket.socket(fileno=sys.stdin.fileno())
    address = f"{sealed.as_uri()}?immutable=1"
    limits.end_with(os.getppid())
    limits.confine_to(((sealed, landlock.READ), (into.parent, landlock.OWN)), _MEMORY)
    send(channel, READY)
    with closing(sqlite3.connect(address, uri=True)) as database:
        database.executescript("PRAGMA trusted_schema = OFF; PRAGMA synchronous = OFF")
        database.execute("VACUUM INTO ?", [str(into)])
    unmark(into)
    send(channel, READY)


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]))
