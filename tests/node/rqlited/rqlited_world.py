"""What the tests of rqlited share: a real binary, ports of their own, one run that a story can
start, question and end."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, suppress
from functools import cache, partial
from pathlib import Path
from typing import Any, Literal, NamedTuple
from urllib.parse import quote

import pytest
import trio
import uvloop
from attrs import define, evolve, field

from runtime.common.channel.frames import RaftPort
from runtime.common.machine import processes
from runtime.common.machine.directories import Directories, ReplicaFiles
from runtime.common.machine.reserve import DiskReserve
from runtime.common.pages import outer
from runtime.common.pages.wal_view import FilesReplaced, ViewLost
from runtime.common.requests.problems import ApiError
from runtime.common.sql import batch
from runtime.common.sql.messages import WriterState
from runtime.gateway.database.responses import NOT_LEADER, results_of_batch
from runtime.gateway.database.upstream.client import Upstream
from runtime.gateway.database.upstream.connection import Broken, NotSent, RaftTarget, Response
from runtime.node.history.replay import replay_log
from runtime.node.rqlited import credentials, tls
from runtime.node.rqlited.binary import Binary, find_binary
from runtime.node.rqlited.confinement import ConfinementStatus, choose
from runtime.node.rqlited.guard import FileGuard
from runtime.node.rqlited.http import RqliteError, RqliteHttp
from runtime.node.rqlited.relay import Relay
from runtime.node.rqlited.supervisor import LONG_LOG, Exit, Ready, StartSpec, Supervisor
from tests.common.pages.replica import Sandbox, request, rows_of
from tests.ports import free_port

NAME, INCARNATION, NODE_ID = "app_users", "s1-1-abcd", "QmPeer.s1-1-abcd.1"
SECRET = b"s" * 32
SPEED = 0.05
"""Heartbeat timeout of the tests: a lone voter elects itself within 100 ms."""


WITHIN = 30.0
Level = Literal["none", "weak", "strong"]
_READER = """
import sqlite3, sys, time
db = sqlite3.connect(f"file:{sys.argv[1]}?mode=ro", uri=True)
db.executescript("BEGIN; SELECT * FROM state")
print(flush=True)
time.sleep(float(sys.argv[2]))
"""


@cache
def binary() -> Binary:
    return find_binary()


@cache
def confinement_status() -> ConfinementStatus:
    return choose("auto", binary())


def without_proofs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Have the node accept each snapshot without the proof that it lacks no page."""

    async def accept(_guard: FileGuard) -> None:
        pass

    monkeypatch.setattr(FileGuard, "prove_snapshot", accept)


class Client(RqliteHttp):
    async def query(self, sql: str, within: float, level: Level = "weak") -> list[list[Any]]:
        """Run a query on the outer file, and return its rows."""
        target = f"/db/query?level={level}&db_timeout={within}s&q={quote(sql)}"
        reply = await self.request("GET", target, within)
        return reply.json()["results"][0].get("values", [])


class _Files(NamedTuple):
    paths: list[Path]
    writer_state: WriterState


@define(eq=False)
class Run:
    """One run in the background of a story. As in a gateway, a test's SQL runs in a sandbox, and
    rqlited gets only batches of pages."""

    supervisor: Supervisor
    spec: StartSpec
    files: ReplicaFiles
    ready: Ready | None = None
    exit: Exit | None = None
    heard: trio.Event = field(factory=trio.Event)
    ended: trio.Event = field(factory=trio.Event)

    async def until_ready(self) -> Ready:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._either, nursery, self.heard)
            nursery.start_soon(self._either, nursery, self.ended)
        assert self.ready is not None, self.exit
        return self.ready

    async def _either(self, nursery: trio.Nursery, event: trio.Event) -> None:
        await event.wait()
        nursery.cancel_scope.cancel()

    async def until_ended(self) -> Exit:
        with trio.fail_after(30):
            await self.ended.wait()
        assert self.exit is not None
        return self.exit

    async def stop(self) -> Exit:
        self.supervisor.terminate(self.spec.incarnation, self.spec.run, 10)
        return await self.until_ended()

    def kill(self) -> None:
        """Send SIGKILL now, unless this run has ended."""
        current = self.supervisor.run_of(self.spec.incarnation)
        if current is not None and current.spec.run == self.spec.run:
            current.kill()

    def client(self) -> Client:
        password = credentials.password_of(self.files)
        port_key = password if self.supervisor.config.signs else ""
        return Client(self.spec.http_port, password, port_key)

    async def writer_state(self, level: Level = "weak") -> WriterState:
        async with self.client() as client:
            ((fencing_token, batches, *_),) = await client.query(batch.WRITER_STATE, 5, level)
        return WriterState(fencing_token, batches)

    async def _sandbox(self, writer_state: WriterState) -> Sandbox:
        """Open a sandbox on this member's files, once they have reached ``writer_state``."""
        paths = [self.files.database, self.files.wal, self.files.wal_index]
        with trio.fail_after(WITHIN):
            while True:
                with suppress(OSError, FilesReplaced, ViewLost):  # A snapshot is being installed.
                    if outer.state_of(*paths).batches >= writer_state.batches:
                        return Sandbox(_Files(paths, writer_state))
                await trio.sleep(0.01)

    async def to_raft_port(
        self, statements: list[batch.Sql], *, leader: str = "", password: str = ""
    ) -> Response:
        """Send statements as a worker does: to this member, or to the Raft address ``leader``.
        Raises :class:`RqliteError`."""
        password = password or credentials.password_of(self.files)
        url = credentials.url(
            f"127.0.0.1:{self.spec.http_port}", password, signed=self.supervisor.config.signs
        )
        name = tls.server_name(self.spec.incarnation)
        target = RaftTarget(RaftPort(self.spec.raft_port, str(self.files.tls), name), leader)

        async def exchange() -> Response:
            upstream = Upstream(1)
            until = asyncio.get_running_loop().time() + WITHIN
            try:
                return await upstream.send(url, target, batch.encoded(statements), 1 << 20, until)
            except (NotSent, Broken, TimeoutError) as error:
                raise RqliteError(str(error)) from error.__cause__
            finally:
                upstream.retire(url)

        return await trio.to_thread.run_sync(lambda: uvloop.run(exchange()), abandon_on_cancel=True)

    async def send(self, statements: list[batch.Sql]) -> None:
        """Commit a batch, which has to pass the fence. Raises :class:`RqliteError`."""
        response = await self.to_raft_port(statements)
        if response.body == NOT_LEADER:
            async with self.client() as client:
                status = (await client.request("GET", "/status", WITHIN)).json()
            if not (leader := status["store"]["leader"]["addr"]):
                raise RqliteError("leader not found")
            response = await self.to_raft_port(statements, leader=leader)
        try:
            results = results_of_batch(response)
        except ApiError as error:
            raise RqliteError(error.detail) from None
        if results[-1]["error"]:
            raise RqliteError(results[-1]["error"])
        assert batch.is_accepted(results)

    async def execute(self, *texts: str) -> None:
        """Run a tenant's statements, and commit the pages that they change."""
        writer_state = await self.writer_state()
        with closing(await self._sandbox(writer_state)) as sandbox:
            reply = sandbox.prepare(request(*texts))
            assert reply.outcomes[0].error is None, reply.outcomes[0].error
            batches = sandbox.batches(reply, writer_state)
        for statements in batches:
            await self.send(statements)

    async def insert(self, n: int) -> None:
        await self.execute("CREATE TABLE IF NOT EXISTS t (n)", f"INSERT INTO t VALUES ({n})")

    async def grow(self, size: int) -> None:
        """Add ``size`` random bytes to the table ``padding``."""
        await self.execute(
            "CREATE TABLE IF NOT EXISTS padding (b)",
            f"INSERT INTO padding VALUES (randomblob({size}))",
        )

    async def rows(self, level: Level = "strong") -> list[list[Any]]:
        """Return what :meth:`insert` has written, in that order."""
        with closing(await self._sandbox(await self.writer_state(level))) as sandbox:
            if not rows_of(sandbox.read("SELECT 1 FROM sqlite_schema WHERE name = 't'")):
                return []
            return [*map(list, rows_of(sandbox.read("SELECT n FROM t ORDER BY rowid")))]


@define(eq=False)
class World:
    """A data directory and its supervisor. ``start`` gives a run; all are ended with the story."""

    data: Path
    directories: Directories
    supervisor: Supervisor
    nursery: trio.Nursery
    runs: int = 0
    _ports: dict[str, tuple[int, int]] = field(factory=dict, init=False)

    def ports(self, incarnation: str = INCARNATION) -> tuple[int, int]:
        """The HTTP port and the Raft port of each start of this database."""
        return self._ports.setdefault(incarnation, (free_port(), free_port()))

    def spec(self, mode: str = "bootstrap", **changes: object) -> StartSpec:
        self.runs += 1
        http, raft = self.ports(str(changes.get("incarnation", INCARNATION)))
        given = {"http_port": http, "raft_port": raft, "mode": mode, "run": self.runs} | changes
        return StartSpec(**{"name": NAME, "incarnation": INCARNATION, "node_id": NODE_ID} | given)  # type: ignore[arg-type]

    def launch(self, spec: StartSpec) -> Run:
        run = Run(self.supervisor, spec, self.directories.replica(spec.name, spec.incarnation))
        self.nursery.start_soon(self._follow, run)
        return run

    async def start(self, mode: str = "bootstrap", **changes: object) -> Run:
        run = self.launch(self.spec(mode, **changes))
        await run.until_ready()
        return run

    async def pause(self, *checks: Callable[[], Awaitable[None]]) -> None:
        """Pause the only run as the engine does, and repeat these checks of monitors until they
        have nothing left to follow up."""
        (run,) = self.supervisor.running()
        with trio.CancelScope() as until_unused:
            await run.usage.track(lambda: True, lambda _in_use: until_unused.cancel())
        run.usage.pause(run.process)
        for _ in range(3):
            for check in checks:
                await check()
        assert run.paused

    async def hold_read_lock(self, run: Run, seconds: float) -> trio.Process:
        """Have another process hold a read lock on the outer file for so long. To a snapshot and to
        the monitors, that looks like an rqlited that applies a large transaction."""
        command = [sys.executable, "-ISc", _READER, run.files.database, str(seconds)]
        spawn = partial(trio.run_process, command, stdout=subprocess.PIPE, check=False)
        process: trio.Process = await self.nursery.start(spawn)
        assert process.stdout is not None
        async with process.stdout:
            assert await process.stdout.receive_some()
        return process

    async def _follow(self, run: Run) -> None:
        def on_ready(ready: Ready) -> None:
            assert run.ready is None, "ready at most once"
            run.ready = ready
            run.heard.set()

        if run.spec.mode == "bootstrap":  # as the engine does: the directory, then a restart
            voters = run.spec.voters or ((run.spec.node_id, run.spec.raft_address),)
            run.exit = await self.supervisor.run(evolve(run.spec, voters=voters), on_ready)
        if run.exit is None or run.exit.cause == "bootstrapped":
            mode = "join" if run.spec.mode == "join" else "restart"
            run.exit = None
            run.exit = await self.supervisor.run(evolve(run.spec, mode=mode), on_ready)
        run.ended.set()


@asynccontextmanager
async def world(
    data: Path,
    heartbeat: float = SPEED,
    of: Binary | None = None,
    *,
    on_line: Callable[[str, str], None] | None = None,
    reserve: DiskReserve | None = None,
    long_log: int = LONG_LOG,
    confine: bool | None = None,
    relay: Relay | None = None,
) -> AsyncIterator[World]:
    directories = Directories(data)
    directories.prepare()
    supervisor = Supervisor(
        of or binary(),
        directories,
        heartbeat_timeout=heartbeat,
        confine=confinement_status().confine if confine is None else confine,
        # Without a relay, members connect to each other directly, and rqlited cannot sign.
        signs=relay is not None and confinement_status().signs,
        secret=lambda: SECRET,
        on_line=on_line,
        reserve=reserve,
        long_log=long_log,
        relay=relay,
        replay=replay_log,
    )
    try:
        async with trio.open_nursery() as nursery:
            if relay is not None:
                nursery.start_soon(relay.run)
            with trio.fail_after(120):
                yield World(data, directories, supervisor, nursery)
            nursery.cancel_scope.cancel()
        assert supervisor.pids() == {}
    finally:  # orphans of a story that failed half way
        for who, argv in processes.find(str(binary().path)):
            if Path(argv[-1]).is_relative_to(data):
                processes.send(who, signal.SIGKILL)
