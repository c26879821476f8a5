"""PostgreSQL as a baseline for many tenants: a primary and two standbys, of which one must confirm
each commit. So a write is as durable as on three replicas. Each tenant has a schema.

The client speaks only the simple query protocol, and does not decode rows. So it prepares no
statements, like the clients of Torpor, and needs no driver."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import struct
import subprocess
import sys
from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Final

import trio
from attrs import Factory, define

from tests.bench import traffic
from tests.bench.baseline import CREATE
from tests.bench.figures import BenchFailed
from tests.bench.load import generate
from tests.bench.measured import eventually
from tests.ports import free_port

_HOST: Final = "127.0.0.1"
_STANDBYS: Final = ("standby1", "standby2")
_WITHIN: Final = 60.0
_STARTUP: Final = b"\0\3\0\0user\0bench\0database\0postgres\0\0"
_READY: Final = b"Z\0\0\0\5"
"""The last message of each response begins with these bytes, and one more follows."""
_ERROR: Final = b"SERROR\0"
_BEGIN: Final[traffic.Statement] = ("BEGIN", [])
_COMMIT: Final[traffic.Statement] = ("COMMIT", [])

_Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


@define(eq=False)
class Primary:
    """A :class:`tests.bench.traffic.Client` of the primary, which has all tenants."""

    port: int
    _idle: list[_Connection] = Factory(list[_Connection])

    async def send(self, request: traffic.Request) -> str:
        reads, writes = request.statements()
        if request.page:
            writes = [_BEGIN, *writes, _COMMIT]
        table = f"t{request.tenant}.bench"
        return await self.run(
            [
                sql.replace("bench", table).replace("?", "{}").format(*arguments)
                for sql, arguments in (*reads, *writes)
            ]
        )

    async def run(self, statements: Sequence[str]) -> str:
        """Run the statements on one connection, each in a round trip of its own. Returns the type
        of the failure, or nothing. Raises OSError."""
        if self._idle:
            connection = self._idle.pop()
        else:
            connection = await asyncio.open_connection(_HOST, self.port)
            await _exchange(connection, b"", _STARTUP)
        for sql in statements:
            if _ERROR in await _exchange(connection, b"Q", sql.encode() + b"\0"):
                connection[1].close()
                return "sql-error"
        self._idle.append(connection)
        return ""


async def _exchange(connection: _Connection, kind: bytes, payload: bytes) -> bytes:
    reader, writer = connection
    writer.write(kind + struct.pack(">I", len(payload) + 4) + payload)
    response = b""
    while response[-6:-1] != _READY:
        if not (data := await reader.read(1 << 16)):
            raise ConnectionResetError
        response += data
    return response


def programs() -> Path:
    """Return the directory of PostgreSQL's programs. Debian keeps them off the PATH. Raises
    :class:`BenchFailed`."""
    if on_path := shutil.which("postgres") or shutil.which("postgres", path=f"{sys.prefix}/bin"):
        return Path(on_path).resolve().parent
    if debian := sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres")):
        return debian[-1].parent
    raise BenchFailed("PostgreSQL is not installed: run `make test-tools`")


@asynccontextmanager
async def started(directory: Path, tenants: int) -> AsyncGenerator[tuple[Primary, list[int]]]:
    """Start three servers in ``directory``. Yields a client, and the servers' process ids. Raises
    :class:`BenchFailed`."""
    await trio.Path(directory).mkdir(parents=True)
    port, primary = free_port(), directory / "primary"
    options = ("--username=bench", "--auth=trust", "--data-checksums", "--no-locale", "--no-sync")
    await _run("initdb", *options, primary)
    async with AsyncExitStack() as stack:
        pids = [await stack.enter_async_context(_server(primary, port))]
        await _until_success(port, "SELECT 1")
        schemas = "".join(
            f"CREATE SCHEMA t{tenant}; {CREATE.replace('bench', f't{tenant}.bench')}; COMMIT;"
            for tenant in range(1, tenants + 1)
        )
        await _until_success(port, schemas)
        for name in _STANDBYS:
            source = f"host={_HOST} port={port} user=bench application_name={name}"
            options = ("--write-recovery-conf", "--checkpoint=fast", "--no-sync")
            await _run("pg_basebackup", *options, "-d", source, "-D", directory / name)
            pids.append(await stack.enter_async_context(_server(directory / name, free_port())))
        for sql in (
            f"ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 ({', '.join(_STANDBYS)})'",
            "SELECT pg_reload_conf()",
            # This divides by zero until both standbys take part in commits.
            "SELECT 1 / (count(*) / 2) FROM pg_stat_replication WHERE sync_state = 'quorum'",
        ):
            await _until_success(port, sql)
        os.sync()  # Otherwise the first commits would wait for the copies to be written.
        yield Primary(port), pids


def _command(program: str, *arguments: object) -> list[str]:
    """PostgreSQL refuses to run as root. In a user namespace it sees another user, and can still
    use root's directories."""
    prefix = ["unshare", "--map-user=1"] if os.getuid() == 0 else []
    return [*prefix, str(programs() / program), *map(str, arguments)]


async def _run(program: str, *arguments: object) -> None:
    command = _command(program, *arguments)
    done = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)
    if done.returncode:
        raise BenchFailed(f"{program} failed: {' '.join(done.stderr.decode().split())}")


@asynccontextmanager
async def _server(data: Path, port: int) -> AsyncGenerator[int]:
    # The primary has to keep the log that a standby needs between its backup and its start.
    options = ("-D", data, "-p", port, "-h", _HOST, "-k", "", "--wal_keep_size=1GB")
    process = await trio.lowlevel.open_process(
        _command("postgres", *options), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )
    try:
        yield process.pid
    finally:
        process.send_signal(signal.SIGQUIT)  # The data is thrown away, so it needs no checkpoint.
        with trio.CancelScope(shield=True):
            await process.wait()


async def _until_success(port: int, sql: str) -> None:
    async def succeeds() -> bool:
        try:
            return not await generate(Primary(port).run, [sql])
        except OSError:
            return False

    await eventually(succeeds, _WITHIN, f"PostgreSQL has not run {sql[:60]}", 0.1)
