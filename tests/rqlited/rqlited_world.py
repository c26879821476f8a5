"""What the tests of rqlited share: a real binary, ports of their own, one run that a story can
start, question and end."""

from __future__ import annotations

import signal
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import cache
from pathlib import Path

import trio
from attrs import define, evolve, field

from runtime.history.replay import replay_log
from runtime.machine import processes
from runtime.machine.directories import Directories, ReplicaFiles
from runtime.machine.reserve import DiskReserve
from runtime.rqlited import credentials
from runtime.rqlited.binary import Binary, find_binary
from runtime.rqlited.confinement import ConfinementStatus, choose
from runtime.rqlited.http import RqliteHttp
from runtime.rqlited.relay import Relay
from runtime.rqlited.supervisor import LONG_LOG, Exit, Ready, StartSpec, Supervisor
from tests.ports import free_port

NAME, INCARNATION, NODE_ID = "app_users", "s1-1-abcd", "QmPeer.s1-1-abcd.1"
SECRET = b"s" * 32
SPEED = 0.05
"""Heartbeat timeout of the tests: a lone voter elects itself within 100 ms."""


@cache
def binary() -> Binary:
    return find_binary()


@cache
def confinement_status() -> ConfinementStatus:
    return choose("auto", binary())


@define(eq=False)
class Run:
    """One run in the background of a story."""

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

    def client(self) -> RqliteHttp:
        password = credentials.password_of(self.files)
        return RqliteHttp("127.0.0.1", self.spec.http_port, password)

    async def insert(self, n: int) -> None:
        async with self.client() as client:
            await client.execute(
                "CREATE TABLE IF NOT EXISTS t (n)", f"INSERT INTO t VALUES ({n})", within=5
            )

    async def rows(self) -> object:
        async with self.client() as client:
            return await client.query("SELECT n FROM t ORDER BY n", 5, "strong")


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
