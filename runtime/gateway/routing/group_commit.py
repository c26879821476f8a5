"""Sends writes to rqlited together when several wait for the same database (group commit).

They share one request, one entry of the Raft log and one commit on each member's disk, and each
gets its own answer. A write that comes alone waits for no other. These rules hold:

- Each statement is a transaction of its own and fails alone, as it would in a request of its own.
  None is acknowledged before rqlited has answered for it (F86). None gets the last insert id of
  another one (:mod:`runtime.gateway.sql.last_ids`).
- When a request fails, the same holds for each of its statements: either it was never sent, or
  nobody knows whether it happened. This module sends no statement twice.
- A statement waits in its lane until the first byte of its request is about to leave. When its
  caller gives up before that moment, even while the request waits for a connection, the statement
  is left out: it has not happened and never will (F107).
- When its database becomes full, the writes that wait are refused, unless they make room (F144).
- A write that has passed a door stays counted until rqlited is done with its request (P30). Each
  call still ends by its own deadline (R37).
- When requests hang, for example because the leader is frozen, later writes are held up for at most
  twice ``STALLED_S`` (F50).
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from datetime import datetime
from typing import Any, Final

import orjson
from attrs import Factory, define

from runtime.gateway.problems import Refusal
from runtime.gateway.routing.timed import Timed
from runtime.gateway.sql.last_ids import ZEROED, zeroed
from runtime.gateway.sql.statements import EXECUTE, body_of
from runtime.gateway.upstream.client import Upstream
from runtime.gateway.upstream.connection import Attempt, Broken, NotSent, Response

STALLED_S: Final = 0.25
"""When nothing was sent or answered for so long, another request may start."""
TOGETHER: Final = 64
"""The most statements in one request. They are one entry of the log, and commit one after the
other."""
BYTES: Final = 1 << 18
"""The most bytes in one request. A longer statement goes alone."""
_ZEROED: Final = body_of(*ZEROED)[1:-1] + b","


@define(eq=False)
class _Write:
    """One statement that waits or is on its way."""

    statement: bytes
    """As JSON."""
    table: str | None
    """See :func:`into`."""
    attempt: Attempt
    until: float
    """Loop time after which its caller no longer waits for the answer."""
    done: Callable[[], None]
    check: Callable[[], None]
    """Raises an exception when there is no room for it any more."""
    answer: asyncio.Future[Response]
    moment: datetime | None

    def may_go(self, now: float) -> bool:
        """Whether its caller still waits, and there is room for it."""
        if self.answer.done() or self.until <= now:
            return False
        try:
            self.check()
        except Refusal as refusal:
            self.answer.set_exception(refusal)
            return False
        return True


@define(eq=False)
class _Together(Attempt):
    """Several writes in one request."""

    writes: list[_Write] = Factory(list[_Write])
    zeroed: list[bool] = Factory(list[bool])
    """For each write: whether the last insert id is set to zero before it."""

    @property
    def body(self) -> bytes:
        parts = [
            _ZEROED + write.statement if zero else write.statement
            for write, zero in zip(self.writes, self.zeroed, strict=True)
        ]
        return b"[" + b",".join(parts) + b"]"

    def begin(self) -> None:
        self.sent = True
        for write in self.writes:
            write.attempt.begin()

    def done(self) -> None:
        for write in self.writes:
            write.done()


@define
class _Lane:
    """The writes for one rqlited."""

    under_way: int = 0
    """How many requests are on their way."""
    begun: float = 0.0
    """Loop time at which the newest request was sent, or began to wait for a connection."""
    calling: bool = False
    """A request waits for its connection. When it gets one, it takes along the writes that wait
    here."""
    waiting: deque[_Write] = Factory(deque[_Write])

    def take(self, now: float) -> list[_Write]:
        """Take out the writes that go now, in their order. Empty when all their callers have given
        up."""
        taken: list[_Write] = []
        room = BYTES
        while self.waiting and len(taken) < TOGETHER:
            if self.waiting[0].may_go(now):
                room -= len(self.waiting[0].statement)
                if taken and room < 0:
                    break
                taken.append(self.waiting[0])
            self.waiting.popleft()
        return taken


class GroupCommit:
    """The writes of one worker, to every rqlited. ``max_bytes``: the limit for one answer."""

    def __init__(self, upstream: Upstream, max_bytes: int) -> None:
        self._upstream = upstream
        self._max_bytes = max_bytes
        self._loop = asyncio.get_running_loop()
        self._lanes: dict[str, _Lane] = {}
        self._requests: set[asyncio.Task[None]] = set()
        self._looking: asyncio.TimerHandle | None = None

    async def post(
        self,
        url: str,
        body: bytes,
        attempt: Attempt,
        until: float,
        done: Callable[[], None],
        check: Callable[[], None],
        table: str | None = None,
        moment: datetime | None = None,
    ) -> Response:
        """Carry out the one statement in ``body`` (a JSON array) at the rqlited of ``url``. The
        answer is the same as if the statement had been sent alone.

        ``done`` is called when rqlited is done with a statement that was sent. ``check`` raises
        :class:`Refusal` when there is no room for it any more. ``table`` comes from
        :func:`into`. ``body`` has :data:`ZEROED` before the statement.
        ``moment``: the time for defaults and triggers. Writes that go together share the latest.

        Raises what :meth:`Upstream.post` raises: TimeoutError at the loop time ``until``, or a
        moment later."""
        lane = self._lanes.get(url)
        if lane is None:
            lane = self._lanes[url] = _Lane()
        if not lane.under_way and not lane.waiting:
            self._begin(lane)
            timed = Timed(moment)
            try:
                body = timed.request(body)
                response = await self._upstream.post(
                    url, EXECUTE, body, self._max_bytes, attempt, until=until, done=done
                )
                return timed.response(response)
            finally:
                self._over(url, lane)
        statement = body[1 + len(_ZEROED) : -1]
        write = _Write(
            statement, table, attempt, until, done, check, self._loop.create_future(), moment
        )
        lane.waiting.append(write)
        if self._looking is None:
            self._looking = self._loop.call_later(STALLED_S, self._look)
        try:
            async with asyncio.timeout_at(until):
                return await write.answer
        finally:
            if not attempt.sent and write in lane.waiting:
                lane.waiting.remove(write)

    def _begin(self, lane: _Lane) -> None:
        lane.under_way += 1
        lane.begun = self._loop.time()

    def _over(self, url: str, lane: _Lane) -> None:
        lane.under_way -= 1
        if lane.waiting:
            self._next(url, lane)
        elif not lane.under_way:
            self._lanes.pop(url, None)

    def _next(self, url: str, lane: _Lane) -> None:
        if lane.calling:
            return
        self._begin(lane)
        lane.calling = True
        request = self._loop.create_task(self._send(url, lane))
        self._requests.add(request)
        request.add_done_callback(self._requests.discard)

    async def _send(self, url: str, lane: _Lane) -> None:
        together, timed = _Together(), Timed(None)

        def body() -> bytes:
            now = self._loop.time()
            lane.calling, lane.begun = False, now
            together.writes = lane.take(now)
            if not together.writes:
                raise NotSent("nobody waits for it any longer")
            together.zeroed = list(zeroed(write.table for write in together.writes))
            timed.moment = max((one.moment for one in together.writes if one.moment), default=None)
            return timed.request(together.body)

        answers: list[Response] | Exception
        try:
            response = await self._upstream.post(
                url, EXECUTE, body, self._max_bytes, together, done=together.done
            )
            answers = _parted(timed.response(response), together)
        except Exception as error:  # noqa: BLE001 (whatever it is: somebody waits)
            answers = error
            if lane.calling:  # no connection was made, so all that wait here fail
                lane.calling = False
                together.writes = [*lane.waiting]
                lane.waiting.clear()
        finally:
            self._over(url, lane)
        for number, write in enumerate(together.writes):
            if write.answer.done():
                continue  # its deadline is over, or its client has left
            if isinstance(answers, Exception):
                write.answer.set_exception(answers)
            else:
                write.answer.set_result(answers[number])

    def _look(self) -> None:
        """Where everything on its way hangs, start another request for the writes that wait."""
        self._looking = None
        now = self._loop.time()
        for url, lane in tuple(self._lanes.items()):
            if lane.waiting and now - lane.begun >= STALLED_S:
                self._next(url, lane)
        if any(lane.waiting for lane in self._lanes.values()):
            self._looking = self._loop.call_later(STALLED_S, self._look)


def _parted(response: Response, together: _Together) -> list[Response]:
    """Split the answer to several writes into one answer for each. Raises :class:`NotSent` when
    rqlited did not accept the request as valid, and :class:`Broken` when it does not report on
    every write."""
    count = len(together.writes)
    if count == 1:
        return [response]
    if response.status == 400:
        raise NotSent("rqlited does not understand one of several statements")
    if response.status != 200:
        return [response] * count
    try:
        answer = orjson.loads(response.body)
        if answer.get("error"):
            return [response] * count
        results = list[Any](answer["results"])
    except (ValueError, LookupError, AttributeError, TypeError):
        results = []
    if len(results) != count + len(ZEROED) * sum(together.zeroed):
        raise Broken(f"rqlited answered {len(results)} times to {count} writes")
    answers: list[Response] = []
    rest = iter(results)
    before: list[Any] = []
    for zero in together.zeroed:
        if zero:
            before = [next(rest) for _ in ZEROED]
        answers.append(Response(200, orjson.dumps({"results": [*before, next(rest)]})))
    return answers
