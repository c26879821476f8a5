"""The process that copies the file of a database for an export.

The file itself must not be sent: its free pages hold rows that were deleted. SQLite reads the
definitions of strangers to copy it, so this process may read one file and write in one folder.
"""

from __future__ import annotations

import os
import shutil
import socket
import sys
from pathlib import Path
from typing import Final

from runtime.gateway.untrusted import limits
from runtime.gateway.untrusted.database import connected
from runtime.gateway.untrusted.framing import READY, send
from runtime.machine import landlock

_MEMORY: Final = 1 << 30


def main(sealed: Path, into: Path) -> None:
    """It sends one message when it begins, and another one when the copy is whole."""
    channel = socket.socket(fileno=sys.stdin.fileno())
    limits.end_with(os.getppid())
    limits.confine_to(((sealed, landlock.READ), (into.parent, landlock.OWN)), _MEMORY)
    send(channel, READY)
    # From a file that it may not write, SQLite copies a table with a CHECK in another way: its rows
    # get new ids, and a generated column is an error (F248).
    own = shutil.copyfile(sealed, f"{into}-source")
    with connected(own) as database:
        database.execute("PRAGMA trusted_schema = OFF; PRAGMA synchronous = OFF")
        database.execute("VACUUM INTO ?", [str(into)])
    send(channel, READY)


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]))
