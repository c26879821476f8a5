"""Reads hibernating databases from their sealed replicas, without waking them.

A current read requires that the other members confirm, after it arrived, that the database still
hibernates (P35). A stale read is allowed if the client accepts one; a wrong one never (P34).

- A replica is read only while the node allows it. When the node closes it, its readers are killed,
  their queries take the normal path, and the node learns how many have not exited yet.
- A reader that survives :data:`GIVEN_UP_S` does not delay the start of the database. Its result is
  discarded, it holds no lock, and it writes nothing.
- A replica that was closed for a start can be read again once that has begun. So a current read
  retries briefly, rather than wait for the whole wake.
- The age of a result is measured when the client gets it.
- Nothing is read without a lease: the worker would not learn that the database is about to start.
- A node without a replica names the members that may have one, and the query is forwarded. If
  none is reachable, the node itself tries to wake the database.

Everything else goes to the awake database, also after a damaged file has crashed a reader.
"""

from __future__ import annotations

import asyncio
import functools
import math
from collections.abc import Callable, Coroutine
from typing import Any, BinaryIO, Final

from attrs import define, field

from protocol import limits
from protocol.workers import ReadSealed, SealedAck, SealedReadServed
from runtime.channel.frames import SealedReplica
from runtime.channel.worker_config import WorkerConfig
from runtime.gateway.routing.routes import Routes
from runtime.machine import clock as since_boot
from runtime.machine.file_stat import is_sealed
from runtime.requests.calls import Call
from runtime.requests.problems import ApiError, Retry
from runtime.sql.gates import Gates
from runtime.sql.messages import Reply
from runtime.sql.sandbox import files
from runtime.sql.sandboxes import Source

READERS: Final = 200
"""The maximum number of readers of one application in one worker, including those that wait for a
process. Beyond it, a read fails with `busy`. But if most of them read the same database, a current
read of that one wakes it, because an awake database can answer more."""
NODE_TIMEOUT_S: Final = 0.5
"""How long a query waits for the node's response before it goes the ordinary way."""
NEWEST_S: Final = limits.CURRENT_LONGEST / limits.SECOND + 1
"""How long a query waits for the node's response if the node has to consult the other members
first. The node gives up earlier, so a slow response never makes a read wake its database."""
GIVEN_UP_S: Final = 0.02
"""How long a start waits for killed readers. They usually exit within milliseconds, but on a busy
machine the start must not wait until they are scheduled."""
RETRY_S: Final = (0.005, 0.01, 0.02, 0.04, 0.08, 0.16)
"""The backoff between requests for a replica whose start is about to begin."""
OLDEST_S: Final = 7 * 86400.0
"""The greatest age of a stale read, whatever the client accepts. A partitioned machine never learns
that a database was dropped, and would serve its rows for ever."""

_Name = tuple[str, str]


@define(eq=False)
class _Check:
    """A request to the node to confirm that a replica has the newest rows. Its result is valid only
    for queries that arrived before it was sent."""

    sent_at: float
    answer: asyncio.Future[SealedReplica]


@define(eq=False)
class _Reading:
    """One reader, and the query that waits for it."""

    app: str
    incarnation: str
    result: asyncio.Task[Reply | None]
    """The task of the read. Cancelling it ends the process, and it is done when the process has
    closed the file."""
    void: asyncio.Future[SealedReplica]
    """Done when the replica was closed, with the message that closed it."""


@define(eq=False)
class SealedReader:
    """All sealed replicas that one worker may read."""

    config: WorkerConfig
    gates: Gates
    routes: Routes
    """Receives the nodes that may have a replica, when this node has none."""
    send: Callable[[ReadSealed | SealedReadServed | SealedAck], None]
    """Queues a frame for the node."""
    _open: dict[_Name, SealedReplica] = field(factory=dict[_Name, SealedReplica], init=False)
    _closed: dict[str, SealedReplica] = field(factory=dict[str, SealedReplica], init=False)
    """Incarnation → the message that closed its replica, as long as readers are in it."""
    _lookups: dict[_Name, asyncio.Future[None]] = field(
        factory=dict[_Name, asyncio.Future[None]], init=False
    )
    _checks: dict[_Name, _Check] = field(factory=dict[_Name, _Check], init=False)
    _readings: set[_Reading] = field(factory=set[_Reading], init=False)
    _visited: set[str] = field(factory=set[str], init=False)
    """The incarnations for which the node has already been notified of a read during this sleep."""

    # Messages from the node.

    def learn(self, replica: SealedReplica) -> None:
        """Apply the node's frame about a sealed replica, and acknowledge a close."""
        name = (replica.app, replica.name)
        if replica.open:
            self._open[name] = replica
        elif replica.incarnation:
            self._close(name, replica)
        elif replica.hops:
            self.routes.learn(*name, replica.hops)
        lookup = self._lookups.pop(name, None)
        if lookup is not None and not lookup.done():
            lookup.set_result(None)
        if replica.proven or not replica.open:
            check = self._checks.pop(name, None)
            if check is not None and not check.answer.done():
                check.answer.set_result(replica)

    def _close(self, name: _Name, replica: SealedReplica) -> None:
        known = self._open.get(name)
        if known is not None and known.incarnation == replica.incarnation:
            del self._open[name]
        self._visited.discard(replica.incarnation)
        inside = [other for other in self._readings if other.incarnation == replica.incarnation]
        for reading in inside:
            reading.result.cancel()
            if not reading.void.done():
                reading.void.set_result(replica)
        if inside:
            self._closed[replica.incarnation] = replica
            asyncio.get_running_loop().call_later(GIVEN_UP_S, self._give_up, inside)
        self._acknowledge(replica, len(inside))

    def _acknowledge(self, replica: SealedReplica, in_flight: int) -> None:
        self.send(
            SealedAck(0, self.config.worker, replica.incarnation, replica.generation, in_flight)
        )

    def _give_up(self, readings: list[_Reading]) -> None:
        for reading in readings:
            self._ended(reading)

    def _ended(self, reading: _Reading) -> None:
        if reading not in self._readings:
            return
        self._readings.discard(reading)
        closed = self._closed.get(reading.incarnation)
        if closed is not None and not any(
            other.incarnation == reading.incarnation for other in self._readings
        ):
            del self._closed[reading.incarnation]
            self._acknowledge(closed, 0)

    # Reads for clients.

    async def read(
        self,
        call: Call,
        name: str,
        max_stale_s: float | None,
        run: Callable[[Source], Coroutine[Any, Any, Reply]],
    ) -> tuple[Reply, float] | None:
        """Call ``run`` on the sealed replica of the database ``name``.

        Args:
            max_stale_s: The greatest acceptable age. None requires the newest rows.

        Returns:
            The reply and its age in seconds, or None if the database has to wake.

        Raises:
            ApiError: ``query-timeout``, or ``busy`` with too many readers.
        """
        wanted = self._any_age if max_stale_s is not None else self._newest
        replica = await wanted(call, name)
        if replica is None or not call.caller.reaches(replica.incarnation):
            return None
        if not self._fresh(replica, max_stale_s):
            return None
        if sum(other.app == call.app for other in self._readings) >= READERS:
            same = sum(other.incarnation == replica.incarnation for other in self._readings)
            if max_stale_s is None and 2 * same > READERS:
                return None
            raise ApiError(
                "busy",
                f"this application has {READERS} reads of hibernating databases running already: "
                "retry later",
            )
        loop = asyncio.get_running_loop()
        left = call.deadline - loop.time()
        result = loop.create_task(_while_sealed(replica, run))
        reading = _Reading(call.app, replica.incarnation, result, loop.create_future())
        self._readings.add(reading)
        result.add_done_callback(functools.partial(self._finished, reading))
        try:
            ended, _ = await asyncio.wait(
                (result, reading.void), timeout=left, return_when=asyncio.FIRST_COMPLETED
            )
            if not ended:
                raise ApiError("query-timeout", call.too_late)
            if not reading.void.done():
                reply = result.result() if self._fresh(replica, max_stale_s) else None
                return None if reply is None else (reply, self._age(replica) / 1e6)
        finally:
            result.cancel()
        if max_stale_s is None and reading.void.result().retry:
            return await self.read(call, name, None, run)
        return None

    async def whole(self, call: Call, name: str, *, as_sql: bool) -> BinaryIO | None:
        """Return an open file with the newest rows of the database, or None if the database has to
        wake."""
        replica = await self._newest(call, name)
        if replica is None or not call.caller.reaches(replica.incarnation):
            return None
        return await exported(replica, as_sql=as_sql)

    def _finished(self, reading: _Reading, done: asyncio.Task[Reply | None]) -> None:
        if not done.cancelled():
            done.exception()  # mark it as seen: the client has got it, or has left
        self._ended(reading)

    async def _any_age(self, call: Call, name: str) -> SealedReplica | None:
        key = (call.app, name)
        known = self._open.get(key)
        elsewhere = not call.caller.forwarded and self.routes.get(*key)
        if known is not None or self.gates.is_open(*key) or elsewhere or not self.gates.serving:
            return known
        lookup = self._lookups.get(key)
        if lookup is None:
            if len(self._lookups) >= self.config.waiting:
                raise ApiError(
                    "busy",
                    f"{len(self._lookups)} reads wait for hibernating databases: retry shortly",
                )
            lookup = self._lookups[key] = asyncio.get_running_loop().create_future()
            self.send(ReadSealed(0, self.config.worker, *key))
        await asyncio.wait((lookup,), timeout=NODE_TIMEOUT_S)
        if not lookup.done() and self._lookups.get(key) is lookup:
            del self._lookups[key]
        return self._open.get(key)

    def visit(self, app: str, name: str) -> None:
        """Notify the node of a current read, so that it can wake the database before a write
        comes."""
        replica = self._open.get((app, name))
        if replica is not None and replica.incarnation not in self._visited:
            self._visited.add(replica.incarnation)
            self.send(SealedReadServed(0, replica.incarnation))

    async def _newest(self, call: Call, name: str) -> SealedReplica | None:
        """Return the replica if the node confirms that it has the newest rows (P35), or else None.
        A check that is already running was sent too early for this query, so the query waits for it
        and then sends another. A check is kept until its response comes, even if no query waits for
        it. Otherwise a later check would take that response, and could miss a write."""
        key, clock = (call.app, name), asyncio.get_running_loop().time
        came, pauses = clock(), iter(RETRY_S)
        if not call.caller.forwarded and self.routes.get(*key):
            return None
        while self.gates.serving and not self.gates.is_open(*key):
            check = self._checks.get(key)
            if check is None:
                answer = asyncio.get_running_loop().create_future()
                check = self._checks[key] = _Check(clock(), answer)
                self.send(ReadSealed(0, self.config.worker, *key, current=True))
            await asyncio.wait((check.answer,), timeout=min(NEWEST_S, call.deadline - clock()))
            if not check.answer.done():
                if clock() >= call.deadline:
                    raise ApiError("query-timeout", call.too_late)
                return None
            if check.sent_at >= came:
                replica = check.answer.result()
                if not replica.retry or (pause := next(pauses, None)) is None:
                    return replica if replica.open else None
                await asyncio.sleep(pause)
        return None

    def _fresh(self, replica: SealedReplica, max_stale_s: float | None) -> bool:
        age = math.inf if max_stale_s is None else min(max_stale_s, OLDEST_S) * 1e6
        return self.gates.serving and self._age(replica) <= age

    @staticmethod
    def _age(replica: SealedReplica) -> int:
        return since_boot.microseconds() - replica.current_at


async def _while_sealed(
    replica: SealedReplica, run: Callable[[Source], Coroutine[Any, Any, Reply]]
) -> Reply | None:
    """Call ``run`` on the replica's file. Return None if the file cannot be read, or if it differs
    from what the clean stop left, before or after the read."""
    if not is_sealed(replica.path, replica.stat):
        return None
    try:
        reply = await run(Source(f"{replica.path} {replica.stat}", (replica.path,), cached=False))
    except Retry:
        return None
    except ApiError as problem:
        if problem.type == "limit-exceeded":
            return None
        raise
    error = reply.outcomes[0].error
    damaged = error is not None and error.type == "storage-failed"
    return reply if not damaged and is_sealed(replica.path, replica.stat) else None


async def exported(replica: SealedReplica, *, as_sql: bool = False) -> BinaryIO | None:
    """Open a sealed replica for an export. Return None if the export has to use the awake database,
    for example because it has started meanwhile. The start never waits for this function."""
    try:
        file = await files.exported([replica.path], as_sql=as_sql)
    except ApiError:
        return None
    if is_sealed(replica.path, replica.stat):
        return file
    file.close()
    return None
