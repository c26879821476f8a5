"""Sends quick reads to rqlited together when several come for one database at the same moment.

A request costs rqlited and the worker much more than the lookup of a row does. These rules hold:

- A read waits for no other one to come or to end. Only those go together that the worker handles in
  one turn of its loop. So each is sent after its client asked, and is as current as one alone.
- Only a statement joins whose last answer was quick and small.
- A group is only a shortcut. If it fails or is slow, each of its reads is sent again alone, and
  gets its own answer or error. Its statements then stay alone for a while (F280).
- A group stays counted at its door until rqlited is done with it (P30).
"""

from __future__ import annotations

import asyncio
import functools
import math
from typing import Final

import msgspec

from runtime.gateway.routing.doors import Doors, Passage
from runtime.gateway.routing.leaders import Leaders
from runtime.gateway.sql.statements import ReadOne, body_of, query_target
from runtime.gateway.upstream.client import Upstream
from runtime.gateway.upstream.connection import Attempt, Broken, NotSent, Response, TooLarge

TOGETHER: Final = 16
"""The most reads in one request."""
QUICK_S: Final = 0.02
"""A quick read is answered within this time, also by a busy worker. No group should take longer."""
EACH_S: Final = 0.0005
"""rqlited does the reads of a group one after the other. If most of them take longer than this,
they are better off with a core each."""
SMALL: Final = 16 << 10
"""Bytes of a small request or answer."""
PATIENCE_S: Final = 0.1
"""How long the reads of a group wait for it."""
PAUSE: Final = 20
"""After a group that was too slow, its statements stay alone for so many times the time lost."""
_REMEMBERED: Final = 4_096
_ERROR: Final = b'"error":'
_TARGET: Final = query_target(PATIENCE_S, "weak", "&timings")

_Group = list[tuple[ReadOne, asyncio.Future[Response | None]]]


class _Results(msgspec.Struct):
    results: list[msgspec.Raw]
    """They stay the bytes that they are: these show whether a value is exact."""


class _Time(msgspec.Struct):
    time: float = 0.0


def _lost(answers: list[msgspec.Raw]) -> float:
    """For how many seconds the reads of a group have held each other up, by rqlited's own clock."""
    times = sorted(msgspec.json.decode(one, type=_Time).time for one in answers)
    return max(sum(times) - QUICK_S, (times[(len(times) - 1) // 2] - EACH_S) * (len(times) - 1))


def _alone(result: msgspec.Raw) -> Response:
    return Response(200, b'{"results":[%b]}' % bytes(result))


def _key(url: str, read: ReadOne) -> int:
    return hash((url, read.statement.sql))


class GroupReads:
    """The reads of one worker, to every rqlited. ``max_bytes``: the limit for one answer."""

    def __init__(self, upstream: Upstream, doors: Doors, leaders: Leaders, max_bytes: int) -> None:
        self._upstream = upstream
        self._doors = doors
        self._leaders = leaders
        self._max_bytes = min(max_bytes, TOGETHER * SMALL)
        self._loop = asyncio.get_running_loop()
        self._quick: dict[int, float] = {}
        """Statement → the loop time from which on it may join."""
        self._forming: dict[str, _Group] = {}
        self._requests: set[asyncio.Task[None]] = set()

    def note(self, url: str, read: ReadOne, seconds: float, response: Response) -> None:
        """This read went alone, and its answer took so long."""
        if seconds <= QUICK_S and len(response.body) <= SMALL and _ERROR not in response.body:
            if len(self._quick) >= _REMEMBERED:
                self._quick.clear()
            self._quick.setdefault(_key(url, read), 0.0)
        elif self._quick.get(_key(url, read), math.inf) <= self._loop.time():
            del self._quick[_key(url, read)]

    def join(self, passage: Passage, read: ReadOne) -> asyncio.Future[Response | None] | None:
        """The answer, as if the read had been sent alone. None, at once or later: send it alone."""
        url = passage.url
        if (
            self._doors.is_alone(passage)
            or read.level != "weak"
            or self._quick.get(_key(url, read), math.inf) > self._loop.time()
        ):
            return None
        group = self._forming.get(url)
        if group is None or len(group) >= TOGETHER:
            group = self._forming[url] = []
            request = self._loop.create_task(self._send(self._doors.again(passage), group))
            self._requests.add(request)
            request.add_done_callback(self._requests.discard)
        answer = self._loop.create_future()
        group.append((read, answer))
        return answer

    async def _send(self, passage: Passage, group: _Group) -> None:
        if self._forming.get(passage.url) is group:
            del self._forming[passage.url]
        reads = [read for read, _ in group]
        answers: list[msgspec.Raw] = []
        try:
            answers = await self._ask(passage, reads)
        finally:
            for number, (_, answer) in enumerate(group):
                if not answer.done():
                    answer.set_result(_alone(answers[number]) if answers else None)
        now = self._loop.time()
        lost = _lost(answers) if answers else PATIENCE_S
        if lost > 0:
            self._quick.update({_key(passage.url, read): now + PAUSE * lost for read in reads})

    async def _ask(self, passage: Passage, reads: list[ReadOne]) -> list[msgspec.Raw]:
        """One answer for each read, or none at all."""
        attempt, leave = Attempt(), functools.partial(self._doors.leave, passage)
        trusted = self._leaders.of(passage.url)
        try:
            response = await self._upstream.post(
                passage.url,
                _TARGET,
                body_of(*(read.statement for read in reads)),
                self._max_bytes,
                attempt,
                until=self._loop.time() + PATIENCE_S,
                done=leave,
            )
            results = msgspec.json.decode(response.body, type=_Results).results
        except (NotSent, Broken, TooLarge, TimeoutError, msgspec.MsgspecError):
            return []
        finally:
            if not attempt.sent:
                leave()
        # Another leader has to prove itself first (F147), and an error may be the group's timeout.
        if response.served_by != trusted or _ERROR in response.body or len(results) != len(reads):
            return []
        return results
