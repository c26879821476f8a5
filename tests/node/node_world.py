"""What the tests of a whole node share: a node in its own process on free ports, its log as it is
written, HTTP clients, and the processes that belong to it."""

from __future__ import annotations

import fcntl
import json
import os
import signal
import socket
import traceback
from collections.abc import AsyncGenerator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import httpx
import psutil
import trio
from attrs import define, field

from runtime.gateway.callers.key_ring import new_key
from runtime.history import replay
from runtime.node.rpc import Rejected
from runtime.spawned import SpawnedNode, children, sections, spawned, write_settings
from runtime.spawned_cluster import node_rpc
from tests.node.fork_server import fork
from tests.ports import port_block

APP = "shop"
ELSE = "bakery"
"""Another application."""
_LINES, _WIDTH = 60, 250
"""Lines of a node's log that a failed test shows, and the characters of each."""

LOOK = 0.05
"""Seconds between two questions to a node."""

Line = dict[str, Any]
Seen = Callable[[Line], bool]


def event(name: str, **fields: Any) -> Seen:
    """A log line of this event with these fields."""
    return lambda line: (
        line.get("event") == name and all(line.get(key) == value for key, value in fields.items())
    )


def action(kind: str, **fields: Any) -> Seen:
    """The line that the executor writes when it carries this out."""
    return event("action", kind=kind, **fields)


def outcome(kind: str, **fields: Any) -> Seen:
    """The line of this input on its way to the engine."""
    return event("outcome", kind=kind, **fields)


@define(eq=False)
class World:
    directory: Path
    settings: dict[str, dict[str, Any]]
    keys: dict[str, str]
    nursery: trio.Nursery
    node: SpawnedNode
    peer: str = ""
    lines: list[Line] = field(factory=list)
    incarnations: dict[str, str] = field(factory=dict)
    traps: list[tuple[Seen, Callable[[], object]]] = field(factory=list)
    _news: trio.Event = field(factory=trio.Event)
    _stack: AsyncExitStack = field(factory=AsyncExitStack)

    @property
    def data(self) -> Path:
        return self.directory / "data"

    @property
    def config(self) -> Path:
        return self.directory / "node.yaml"

    def configure(self, **overrides: dict[str, Any]) -> None:
        """Settings for its next start: sections, whose values come over those of before."""
        for section, values in overrides.items():
            self.settings[section] = self.settings.get(section, {}) | values
        write_settings(self.config, self.settings)

    async def start(self, *arguments: str, start: Any = fork) -> None:
        """The node again, after its end."""
        reading, writing = os.pipe()
        # A node that logs faster than a busy test reads would wait for it: not what these stories
        # are about.
        fcntl.fcntl(writing, fcntl.F_SETPIPE_SZ, 1 << 20)
        try:
            coming = spawned(self.config, *arguments, data=self.data, stderr=writing, start=start)
            self.nursery.start_soon(self._read, reading)
            self.node = await self._stack.enter_async_context(coming)
            self.peer = self.node.status()["node_id"]
        finally:
            os.close(writing)

    async def _read(self, descriptor: int) -> None:
        async with trio.lowlevel.FdStream(descriptor) as stream:
            rest = b""
            while chunk := await stream.receive_some(65536):
                *whole, rest = (rest + chunk).split(b"\n")
                for text in whole:
                    self._on_line(text)

    def _on_line(self, text: bytes) -> None:
        try:
            line = json.loads(text)
        except ValueError:
            line = {"event": "not a log line", "text": text.decode(errors="replace")}
        self.lines.append(line)
        if line.get("kind") == "Start":
            self.incarnations[line["incarnation"]] = line["internal"]
        for trap in [trap for trap in self.traps if trap[0](line)]:
            self.traps.remove(trap)
            trap[1]()
        self._news.set()
        self._news = trio.Event()

    def tell(self) -> None:
        """What the node said last, for whoever reads why a test failed."""
        print(f"node {self.peer}, of {len(self.lines)} lines the last, without rqlited's own:")
        for line in [line for line in self.lines if line.get("event") != "rqlited"][-_LINES:]:
            print(json.dumps(line)[:_WIDTH])

    def concerns(self, line: Line, database: str) -> bool:
        """Whether a line speaks of this database, or of none that could be told."""
        internal = f"{APP}_{database}"
        said = {
            line.get("database"),
            line.get("internal"),
            self.incarnations.get(line.get("incarnation", "")),
        } - {None}
        if line.get("kind") == "DatabaseRequest":
            said = {f"{line['app']}_{line['name']}"}
        return not said or said == {internal}

    def trap(self, seen: Seen, do: Callable[[], object]) -> None:
        """Do this once, at the moment when such a line is read."""
        self.traps.append((seen, do))

    async def until(self, seen: Seen, *, since: int = 0, within: float = 20.0) -> Line:
        """The first such line after the first ``since`` ones."""
        at = since
        with trio.move_on_after(within):
            while True:
                while at < len(self.lines):
                    if seen(self.lines[at]):
                        return self.lines[at]
                    at += 1
                await self._news.wait()
        # In one line, since a report that is cut short may keep no more.
        caller = traceback.extract_stack(limit=2)[0]
        said = [line.get("event") for line in self.lines[since:] if line.get("level") != "debug"]
        raise AssertionError(
            f"timed out: {caller.line} (line {caller.lineno}); it said {said[-12:]}"
        )

    def count(self, seen: Seen, *, since: int = 0) -> int:
        return sum(1 for line in self.lines[since:] if seen(line))

    @property
    def key(self) -> str:
        return self.keys[APP]

    def client(self, *, timeout: float = 35.0, app: str = APP) -> httpx.AsyncClient:
        return httpx.AsyncClient(
            base_url=self.node.gateway,
            headers={"Authorization": f"Bearer {self.keys[app]}"},
            timeout=timeout,
            limits=httpx.Limits(max_connections=2000),
            verify=False,  # plain HTTP: reading the certificates would cost 50 ms a client
        )

    async def post(
        self,
        what: str,
        database: str,
        sql: str,
        args: list[Any] | None = None,
        app: str = APP,
        key: str = "",
    ) -> httpx.Response:
        """One request on a connection of its own. A read waits until its database is awake.
        ``key``: an idempotency key."""
        body = {"database": database, "sql": sql, "args": args or []}
        if what == "query":
            body["wake"] = True
        async with self.client(app=app) as client:
            headers = {"Idempotency-Key": key} if key else {}
            return await client.post(f"/v1/database/{what}", json=body, headers=headers)

    async def execute(
        self,
        database: str,
        sql: str,
        args: list[Any] | None = None,
        app: str = APP,
        *,
        key: str = "",
    ) -> dict[str, Any]:
        reply = await self.post("exec", database, sql, args, app, key)
        assert reply.status_code == 200, reply.text
        return reply.json()

    async def rows(
        self, database: str, sql: str, args: list[Any] | None = None, app: str = APP
    ) -> list[dict[str, Any]]:
        reply = await self.post("query", database, sql, args, app)
        assert reply.status_code == 200, reply.text
        return reply.json()["items"]

    def rqliteds(self, internal: str = "") -> list[psutil.Process]:
        """Living rqlited processes on this data directory."""
        below = str(self.data / internal) if internal else str(self.data)
        found: list[psutil.Process] = []
        for process in psutil.process_iter():
            try:
                argv = process.cmdline()
            except psutil.Error:
                continue
            if argv and argv[0].endswith("rqlited") and argv[-1].startswith(below + "/"):
                found.append(process)
        return found

    def workers(self) -> list[psutil.Process]:
        """Living gateway workers of the node."""
        return children(self.node.pid, "runtime.gateway.worker")

    def kill(self) -> None:
        """SIGKILL to the node itself."""
        os.kill(self.node.pid, signal.SIGKILL)

    async def killed(self) -> None:
        """SIGKILL to the node, and wait until it and its rqlited processes have exited."""
        self.kill()
        await self.ended()

    async def ended(self) -> None:
        await self.node.process.wait()
        with trio.fail_after(20):
            while self.rqliteds():  # noqa: ASYNC110 (no children of this process)
                await trio.sleep(LOOK)

    def leftovers(self) -> list[str]:
        """Command lines of all processes that name this world's directory."""
        found: list[str] = []
        for process in psutil.process_iter():
            try:
                text = " ".join(process.cmdline())
            except psutil.Error:
                continue
            if str(self.directory) in text and process.pid != os.getpid():
                found.append(text)
        return found


async def inspected(node: World, database: str = "users", app: str = APP) -> dict[str, Any]:
    """What ``torpor inspect`` would show; empty while the node knows of no such database."""
    try:
        (one,) = await node_rpc(node.node, "inspect", app=app, name=database)
    except Rejected:
        return {}
    return one


async def until_all(
    nodes: list[World],
    seen: Callable[[dict[str, Any]], bool],
    *,
    database: str = "users",
    app: str = APP,
) -> list[dict[str, Any]]:
    """What each of these nodes says of the database, as soon as all say so in one round. Polled: of what a node learns of others, its log shows only what it does about it."""
    views: list[dict[str, Any]] = []
    try:
        with trio.fail_after(20):
            while not (views and all(one and seen(one) for one in views)):
                views = [await inspected(node, database, app) for node in nodes]
                await trio.sleep(LOOK)
    except trio.TooSlowError:
        raise AssertionError(f"{[node.peer for node in nodes]} say {views}") from None
    return views


async def until_one(node: World, seen: Callable[[dict[str, Any]], bool]) -> dict[str, Any]:
    """As :func:`until_all`, of one node and the database ``users``."""
    (view,) = await until_all([node], seen)
    return view


async def until_asleep(
    nodes: list[World], database: str = "users", app: str = APP, *, sealed: bool = False
) -> dict[str, Any]:
    """All say that it sleeps, and nothing of it runs; what the first one says. ``sealed``: and that
    its members stopped at one index, which is reported a moment later, when the last of them has
    reported.

    Requested from the nodes, and not looked for in their logs: a machine that stalls for a moment
    may have logged it before the test comes to look, or twice."""

    def asleep(one: dict[str, Any]) -> bool:
        # Its state, too: one that returns, and was awake, calls the others first.
        down = (
            one["phase"] == "hibernating"
            and one["state"] in ("", "hibernating")
            and one["process"] in ("", "none")
        )
        return down and (
            not sealed or (one["seal"] is not None and one["seal"]["epoch"] == one["epoch"])
        )

    views = await until_all(nodes, asleep, database=database, app=app)
    for node in nodes:
        assert node.rqliteds(f"{app}_{database}") == []
        with trio.move_on_after(5):  # sandboxes are notified when it has stopped
            while open_files_below(node.data / f"{app}_{database}"):  # noqa: ASYNC110
                await trio.sleep(0.05)
        assert open_files_below(node.data / f"{app}_{database}") == []
    return views[0]


def listening(port: int) -> bool:
    """Whether somebody takes connections there."""
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def open_files_below(directory: Path) -> list[str]:
    """Files there that some process has open."""
    found: list[str] = []
    for process in psutil.process_iter():
        try:
            found += [
                file.path for file in process.open_files() if file.path.startswith(f"{directory}/")
            ]
        except psutil.Error:
            continue
    return found


@asynccontextmanager
async def world(
    directory: Path,
    *,
    hibernation_timeout: str = "60s",
    found: bool = True,
    **overrides: dict[str, Any],
) -> AsyncGenerator[World]:
    """A founded node that serves. ``overrides``: sections of its settings. Whatever it leaves
    behind when the story ends is a failure of the story."""
    made = {app: new_key() for app in (APP, ELSE)}
    settings = sections(
        directory,
        {digest: app for app, (_, digest) in made.items()},
        hibernation_timeout=hibernation_timeout,
        block=port_block(),
    )
    settings["logging"] = {"level": "debug", "format": "json"}
    # rqlited can wait 10 s for a Raft RPC to a member that stops too. Killing it before that leaves
    # the database unsealed, which is harmless, but many stories wait for the seal.
    settings["rqlite"] = {"heartbeat_timeout": "60ms", "stop_timeout": "12s"}
    async with trio.open_nursery() as nursery:
        it = World(directory, settings, {app: key for app, (key, _) in made.items()}, nursery, None)  # type: ignore[arg-type]
        it.configure(**overrides)
        async with it._stack:
            try:
                await it.start(*(["--found"] if found else []))
                yield it
            except BaseException:
                it.tell()
                raise
        nursery.cancel_scope.cancel()
    with trio.move_on_after(10):  # a killed node's replay of history ends when it reads its pipe
        while any(replay.__name__ in one for one in it.leftovers()):  # noqa: ASYNC110
            await trio.sleep(0.05)
    assert it.leftovers() == []
