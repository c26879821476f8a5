"""The way of a write through one worker, in one event loop: the real doors, queues, lanes and
connections; a node of a few lines, which opens a door when it is asked; and an rqlited of a few
lines, which answers when it is told to. Time stands still but for leaps, so that a story can end a
write at each turn of the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import orjson

from runtime.gateway.callers.shares import Shares
from runtime.gateway.calls import Call, Caller
from runtime.gateway.frames import Answer, Ask, Door
from runtime.gateway.log import Log
from runtime.gateway.problems import Refusal
from runtime.gateway.routing.doors import Doors
from runtime.gateway.routing.forwarding import Forwarding
from runtime.gateway.routing.hops import Hops, Routes
from runtime.gateway.routing.leaders import Leaders
from runtime.gateway.routing.queries import Queries
from runtime.gateway.routing.queues import Queues
from runtime.gateway.routing.sealed import Copies
from runtime.gateway.routing.storage import Storage
from runtime.gateway.sql import vetting
from runtime.gateway.sql.arguments import Bound
from runtime.gateway.sql.last_ids import ZEROED
from runtime.gateway.sql.statements import WriteOne
from runtime.gateway.sql.vetting import Write
from runtime.gateway.untrusted.large_answers import LargeAnswers
from runtime.gateway.untrusted.sealed_readers import SealedReaders
from runtime.gateway.upstream.client import Upstream
from runtime.gateway.worker_config import WorkerConfig

OURS = frozenset(statement.sql for statement in ZEROED)
LONG = 1e6
"""Seconds that no leap reaches."""


class Server:
    """An rqlited that tells each statement its own name. ``says``: instead, for requests of
    several. ``heard``: the clients' statements of each request. ``held``: how many of them it works
    on."""

    def __init__(self) -> None:
        self.heard: list[list[str]] = []
        self.held = 0
        self.says: tuple[int, bytes] | None = None
        self.open = asyncio.Event()
        """Requests are answered; otherwise they hang."""
        self._heard = asyncio.Condition()

    async def until_heard(self, requests: int) -> None:
        async with self._heard:
            await self._heard.wait_for(lambda: len(self.heard) >= requests)

    async def __call__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while head := await reader.readuntil(b"\r\n\r\n"):
                (length,) = [
                    int(line[15:])
                    for line in head.split(b"\r\n")
                    if line.startswith(b"Content-Length:")
                ]
                statements = [
                    statement[0] for statement in orjson.loads(await reader.readexactly(length))
                ]
                asked = [one for one in statements if one not in OURS]
                async with self._heard:
                    self.heard.append(asked)
                    self._heard.notify_all()
                self.held += len(asked)
                await self.open.wait()
                self.held -= len(asked)
                status, body = 200, orjson.dumps({"results": [{"name": one} for one in statements]})
                if self.says is not None and len(asked) > 1:
                    status, body = self.says
                if not status:
                    return
                writer.write(
                    b"HTTP/1.1 %d x\r\nContent-Length: %d\r\n\r\n%b" % (status, len(body), body)
                )
        except (asyncio.IncompleteReadError, ConnectionError):
            pass  # the client has ended it
        finally:
            writer.close()


class Clock(asyncio.SelectorEventLoop):
    """An event loop whose time is ``now``."""

    now = 1000.0

    def time(self) -> float:
        return self.now


class Worker:
    """Everything that a write passes, of one database whose door is closed at first."""

    def __init__(self, loop: Clock, url: str, connections: int) -> None:
        config = WorkerConfig({}, wait_timeout_s=LONG, connections=connections)
        self._loop = loop
        self._url = url
        self.doors = Doors(0, LONG, self._hear, loop.time)
        routes = Routes(loop.time)
        self._queues = Queues(config, self.doors, routes, self._hear)
        log = Log("error", 0)
        readers = SealedReaders(log, config.result_bytes)
        self._copies = Copies(config, self.doors, routes, self._hear, readers)
        self._upstream = Upstream(connections)
        self.storage = Storage()
        forwarding = Forwarding(config, Hops(None, 1, loop.time))
        self._queries = Queries(
            config,
            self.doors,
            self._queues,
            self._upstream,
            routes,
            forwarding,
            self._copies,
            Leaders(),
            self.storage,
            LargeAnswers(
                log, config.result_bytes, Shares(config.of_one_application, lambda: False)
            ),
        )

    def _hear(self, frame: object) -> None:
        if isinstance(frame, Ask):
            self._loop.call_soon(self._open, frame)

    def _open(self, ask: Ask) -> None:
        self.doors.tell(Door("incarnation", ask.app, ask.name, 1, True, self._url))
        self._queues.opened(ask.app, ask.name)
        self._queues.answered(Answer(ask.request))

    def write(self, sql: str, within: float = LONG) -> asyncio.Task[str]:
        """What its client is told: ``done``, ``in doubt``, or ``not done``."""
        verdict = vetting.vet(sql, 100)
        assert isinstance(verdict, Write)
        call = Call(
            Caller("app"), "id", "exec", b"", within, self._loop.time() + within, writes=True
        )

        async def outcome() -> str:
            try:
                await self._queries.write(call, "users", WriteOne(Bound(sql, []), verdict))
            except Refusal as refusal:
                return "in doubt" if call.failure(refusal).may_have_committed else "not done"
            return "done"

        return self._loop.create_task(outcome())

    def close(self) -> None:
        self._upstream.retire(self._url)


async def turns(holds: Callable[[], bool]) -> None:
    """Let everything run until ``holds``, while time stands still."""
    while not holds():  # noqa: ASYNC110  no event tells it
        await asyncio.sleep(0)


def play(story: Coroutine[Any, Any, None]) -> None:
    """Under a :class:`Clock`."""
    with asyncio.Runner(loop_factory=Clock) as runner:
        runner.run(story)
