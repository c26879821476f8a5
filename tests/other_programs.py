"""What backup tools and operators do to a replica's ``db.sqlite``, in processes of their own."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Final

import trio

_PROGRAM: Final = """
import os, sqlite3, sys, time
path = sys.argv[1]
def connect():
    return sqlite3.connect(path, isolation_level=None)
exec(sys.argv[2])
print(flush=True)
sys.stdin.read()
"""


def sql(script: str) -> str:
    """Return the program that opens the file, runs these statements, and closes it."""
    return f"db = connect(); db.executescript({script!r}); db.close()"


def checkpoint(mode: str) -> str:
    return sql(f"SELECT * FROM state; PRAGMA wal_checkpoint({mode})")


PROGRAMS: Final = {
    "read": sql("SELECT count(*) FROM pages"),
    "backup": "db = connect(); db.backup(sqlite3.connect(':memory:')); db.close()",
    "vacuum-into": sql("VACUUM INTO ''"),
    "passive": checkpoint("PASSIVE"),
    "full": checkpoint("FULL"),
    "restart": checkpoint("RESTART"),
    "truncate": checkpoint("TRUNCATE"),
    "open-read": "db = connect(); db.executescript('BEGIN; SELECT * FROM state')",
    "open-write": "db = connect(); db.executescript('BEGIN IMMEDIATE')",
    "deleted-wal": "os.path.exists(path + '-wal') and os.unlink(path + '-wal')",
    # This is what Litestream does first.
    "new-table": sql("CREATE TABLE _litestream_seq (id, seq)"),
    # The pages of the last checkpoint have right checksums, and the head stays as it is.
    "old-pages": (
        "old = sqlite3.connect(f'file:{path}?immutable=1', uri=True)\n"
        "pages = old.execute('SELECT n, data FROM pages').fetchall()\n"
        "db = connect(); db.execute('BEGIN')\n"
        "db.executemany('REPLACE INTO pages VALUES (?, ?)', pages)\n"
        "db.execute('UPDATE state SET foreign_keys = 0'); db.execute('COMMIT'); db.close()"
    ),
}


@asynccontextmanager
async def running(program: str, *files: Path) -> AsyncIterator[None]:
    """Run a Python program on each of these files at once. The block begins when all have finished,
    and the connections that they have not closed stay open until it ends."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    async with trio.open_nursery() as nursery:
        processes: list[trio.Process] = []
        for file in files:
            command = [sys.executable, "-ISc", _PROGRAM, file, program]
            processes.append(await nursery.start(partial(trio.run_process, command, **pipes)))
        for process in processes:
            async with process.stdout:
                assert await process.stdout.receive_some(), "the program has failed"
        try:
            yield
        finally:
            for process in processes:
                await process.stdin.aclose()


async def run(program: str, *files: Path) -> None:
    async with running(program, *files):
        pass
