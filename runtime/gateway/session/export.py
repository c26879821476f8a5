"""The sandbox process that copies a database for an export.

The file itself must not be sent, because its free pages hold deleted rows. Copying makes SQLite
evaluate the client's definitions, so this process reads only its files and writes in one folder.
"""

from __future__ import annotations

import os
import socket
import sys
from pathlib import Path
from typing import Final

from runtime.gateway.sandbox import limits
from runtime.gateway.sandbox.framing import READY, send
from runtime.gateway.sandbox.sqlite_file import connected
from runtime.gateway.session.snapshot import Snapshot
from runtime.machine import landlock

_MEMORY: Final = 1 << 30


def main(into: Path, files: list[Path]) -> None:
    """``files``: those of a :class:`Snapshot`. It sends one message when it begins, and another one
    when the copy is whole."""
    channel = socket.socket(fileno=sys.stdin.fileno())
    limits.end_with(os.getppid())
    snapshot = Snapshot([os.open(file, os.O_RDONLY) for file in files])
    limits.confine_to(((into.parent, landlock.OWN),), _MEMORY)
    send(channel, READY)
    # From a file that it may not write, SQLite copies a table with a CHECK in another way: its rows
    # get new ids, and a generated column is an error (F248).
    own = Path(f"{into}-source")
    snapshot.refresh()
    with own.open("wb") as file:
        for offset in range(0, snapshot.xFileSize(), snapshot.page_size):
            file.write(snapshot.xRead(snapshot.page_size, offset))
    with connected(own) as database:
        database.execute("PRAGMA trusted_schema = OFF; PRAGMA synchronous = OFF")
        database.execute("VACUUM INTO ?", [str(into)])  # unlike VACUUM, it keeps all row ids
    send(channel, READY)


if __name__ == "__main__":
    main(Path(sys.argv[1]), [*map(Path, sys.argv[2:])])
