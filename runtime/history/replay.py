"""Applies archived writes to a SQLite file, as rqlited did.

The log holds edits of pages (:mod:`runtime.sql.batch`), so the result does not depend on
the time or on chance. A batch that was fenced in rqlited changes nothing here either. The work is
done by a process that can reach only the file's directory: ``python -m runtime.history.replay
FILE``. That reads commands from its standard input, each after its length, until one has the length
0.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from contextvars import ContextVar
from itertools import chain
from pathlib import Path
from typing import Any, BinaryIO, Final

import apsw

from runtime.confinement import limits
from runtime.history import commands
from runtime.history.errors import ReplayFailed
from runtime.machine import priority

_MEMORY: Final = 2 << 30
"""The limit on the replaying process's address space, in bytes. Several copies of one batch have to
fit."""
_OF_THE_BATCH: Final = (
    apsw.SQLError,
    apsw.ConstraintError,
    apsw.MismatchError,
    apsw.TooBigError,
)
"""The errors that the batch itself causes, so that rqlited had them too. Any other error is a fault
of this machine, and ends the replay."""


def replay(file: Path, writes: Iterable[bytes]) -> None:
    """Apply these commands to ``file``, which is alone in its directory. No process is started if
    there are none. Raises :class:`ReplayFailed`, OSError, and whatever ``writes`` raises. After an
    error the file is useless."""
    writes = iter(writes)
    if (first := next(writes, None)) is not None:
        SANDBOX.get()(file, chain((first,), writes))


def _in_subprocess(file: Path, writes: Iterable[bytes]) -> None:
    with subprocess.Popen(
        [sys.executable, "-m", __name__, str(file)],
        bufsize=0,
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        env=limits.environment() | {"SQLITE_TMPDIR": str(file.parent)},
        # In a session of its own, the process does not get the Ctrl-C that is meant for the node.
        start_new_session=True,
    ) as process:
        assert process.stdin is not None
        assert process.stderr is not None
        try:
            priority.lower(process.pid, priority.RQLITED)
            with suppress(BrokenPipeError), open(process.stdin.fileno(), "wb", closefd=False) as to:
                for command in chain(writes, (b"",)):
                    to.write(len(command).to_bytes(4))
                    to.write(command)
            errors = process.stderr.read().decode(errors="replace").strip()
        except BaseException:
            process.kill()
            raise
    if process.returncode:
        because = errors.rpartition("\n")[2][:300] or f"its process ended with {process.returncode}"
        raise ReplayFailed(f"the writes of history could not be applied: {because}")


SANDBOX: Final = ContextVar("replay sandbox", default=_in_subprocess)
"""Runs :func:`apply` for :func:`replay`, by default in a confined process."""


def replay_log(file: Path, writes: Iterable[bytes]) -> None:
    """:func:`replay` as a :data:`runtime.rqlited.verification.Replay`, which raises OSError."""
    try:
        replay(file, writes)
    except ReplayFailed as error:
        raise OSError(str(error)) from None


def _connect(file: Path) -> Any:
    db: Any = apsw.Connection(str(file))
    for pragma in ("synchronous = OFF", "locking_mode = EXCLUSIVE", "journal_mode = WAL"):
        db.execute(f"PRAGMA {pragma}").fetchall()
    return db


def _apply(db: Any, request: commands.Request) -> None:
    if request.transaction:
        db.execute("BEGIN")
    for sql, args in map(commands.statement, request.statements):
        try:
            for _ in db.execute(sql, args):
                pass
        except _OF_THE_BATCH:
            if request.transaction:
                if db.in_transaction:
                    db.execute("ROLLBACK")
                return
    if request.transaction:
        db.execute("COMMIT")


def _received(source: BinaryIO) -> Iterator[bytes]:
    while (size := source.read(4)) != bytes(4):
        command = source.read(int.from_bytes(size))
        if len(size) < 4 or len(command) < int.from_bytes(size):
            raise EOFError("the node has ended")
        yield command


def _main(file: Path) -> None:
    limits.confine(limits.Allowance(_MEMORY, directory=file.parent))
    apply(file, _received(sys.stdin.buffer))


def apply(file: Path, writes: Iterable[bytes]) -> None:
    """Apply these commands in this process, which has to be confined unless it can trust them.
    Raises ``apsw.Error``, and ValueError if a command is malformed."""
    with closing(_connect(file)) as db:
        for request in map(commands.request, writes):
            _apply(db, request)
        # Closing would do this too, but would not report a full disk.
        db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()


if __name__ == "__main__":
    try:
        _main(Path(sys.argv[1]))
    except (apsw.Error, ValueError, EOFError, MemoryError, OSError) as failure:
        sys.exit(f"{type(failure).__name__}: {failure}")
