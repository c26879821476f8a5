"""Takes one call from its vetted statements to its answer.

The call goes through the door to the local rqlited, or to the gateway of another node that serves
its database. These rules hold:

- A query that has passed a door stays counted until rqlited is done with it, even when its client
  has left or its deadline is over. Otherwise its database could fall asleep too early (P30, F89).
- A write is sent again only when it certainly never reached rqlited, or when its idempotency key
  makes sure that it takes effect once (F86).
- A read is sent again whenever rqlited could not answer it, so that clients do not notice a change
  of the Raft leader (F50). If the old leader has it and is silent, the new one is asked as well.
- While the rqlited of this node stands still, other members answer (F160).
- Every call ends by its timeout (R37).
- A leader that has just started is asked only once it has applied its log (F147).
- When a query was sent to a node that does not serve the database, this worker asks its own node
  once more for the right one (F14).
"""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Callable
from datetime import datetime
from typing import Final, TypeVar

from attrs import define, frozen

from runtime.gateway.calls import Call
from runtime.gateway.frames import Hop
from runtime.gateway.problems import Refusal
from runtime.gateway.routing.doors import Doors, Passage
from runtime.gateway.routing.forwarding import Forwarding, NotEntered
from runtime.gateway.routing.group_commit import GroupCommit
from runtime.gateway.routing.group_reads import SMALL, GroupReads
from runtime.gateway.routing.hops import Routes
from runtime.gateway.routing.leaders import ANY, Leaders, failed
from runtime.gateway.routing.queues import Queues
from runtime.gateway.routing.sealed import Copies
from runtime.gateway.routing.storage import Storage, recovers
from runtime.gateway.routing.timed import Moments, Timed
from runtime.gateway.sql.answers import BROKEN_OFF, results_of
from runtime.gateway.sql.last_ids import into
from runtime.gateway.sql.statements import (
    BARRIER,
    NEAREST,
    STRONG,
    Change,
    Question,
    ReadOne,
    WriteOne,
    by_the_leader,
    nearest,
    query_target,
)
from runtime.gateway.untrusted.large_answers import LargeAnswers
from runtime.gateway.upstream.client import Upstream
from runtime.gateway.upstream.connection import (
    Attempt,
    Broken,
    Forsaken,
    NotSent,
    Response,
    Still,
    TooLarge,
)
from runtime.gateway.worker_config import WorkerConfig

T = TypeVar("T")

_LAST_WORD_S: Final = 0.5
"""When less time than this is left before its deadline, a query is not tried again. Its client then
gets the cause that rqlited gave, not just a timeout."""
_ANY_READ: Final = b'["SELECT 1"]'
_GRACE_S: Final = 1.0
"""After a read's own timeout, rqlited has this long to report that it ended the read."""


@frozen
class ForwardedAnswer:
    """Another node serves the database and has answered the whole call."""

    body: bytes
    """The JSON body of its answer."""


def _good(answer: asyncio.Future[Response]) -> bool:
    """Whether a read has its answer, and certainly not just an error of rqlited."""
    if answer.exception() is not None:
        return False
    response = answer.result()
    return response.status == 200 and b'"error"' not in response.body


def _checked(body: bytes, check: Callable[[], None]) -> bytes:
    """The body of a write that has waited for a connection, if there is still room for it."""
    check()
    return body


def _single(question: Question[object]) -> ReadOne | None:
    """The question, if it is one statement of a client that reads."""
    return question if isinstance(question, ReadOne) else None


def _joining(question: Question[object]) -> WriteOne | None:
    """The question, if it is a write that may go to rqlited together with others."""
    return question if isinstance(question, WriteOne) and question.joins else None


@define
class _Tries:
    """The tries of one question."""

    refused: int = 0
    """How many tries led nowhere."""
    until: float = 0.0
    """Loop time until which rqlited may be asked again, after it first answered that it cannot
    answer now. This is as long as a query waits for a door: an election takes a tenth of a second,
    but a lost quorum may never return."""
    broke: bool = False
    """The connection of a read has ended before its answer."""

    def again(self, refusal: Refusal, patience_s: float) -> None:
        """Count one more refused try. Raises ``refusal`` when rqlited has refused for too long, or
        when another try would not help."""
        now = asyncio.get_running_loop().time()
        self.until = self.until or now + patience_s
        if refusal.type not in ("unavailable", "may-have-committed") or now >= self.until:
            raise refusal
        self.refused += 1


class Queries:
    """All calls of one worker that concern a database."""

    def __init__(
        self,
        config: WorkerConfig,
        doors: Doors,
        queues: Queues,
        upstream: Upstream,
        routes: Routes,
        forwarding: Forwarding,
        copies: Copies,
        leaders: Leaders,
        storage: Storage,
        large: LargeAnswers,
    ) -> None:
        self._storage = storage
        self.admit = storage.admit
        self._large = large
        self._config = config
        self._doors = doors
        self._queues = queues
        self._upstream = upstream
        self._commits = GroupCommit(upstream, config.result_bytes)
        self._groups = GroupReads(upstream, doors, leaders, config.result_bytes)
        self._moments = Moments()
        self._routes = routes
        self._forwarding = forwarding
        self._copies = copies
        self._leaders = leaders
        self._clock = asyncio.get_running_loop().time

    async def read(self, call: Call, name: str, question: Question[T]) -> T | ForwardedAnswer:
        """Ask a question that changes nothing, and return its answer. Raises :class:`Refusal`."""
        tries = _Tries()
        while True:
            passage = await self._enter(call, name, tries)
            if isinstance(passage, ForwardedAnswer):
                return passage
            try:
                return await self._answer(call, passage, question)
            except NotSent:
                tries.refused += 1
            except Broken as error:
                # A read changes nothing, so it is tried again, at the same or another rqlited. But
                # only once: a query that kills its rqlited must not kill the next one (F85).
                if tries.broke:
                    detail = (
                        f"{error}, twice in a row: a query that is too much for it, or "
                        "rqlited ends again and again"
                    )
                    raise Refusal("unavailable", detail) from None
                tries.broke = True
                tries.refused += 1
            except Refusal as refusal:
                if BROKEN_OFF in refusal.detail:
                    await self._look_near(call, passage, question)
                tries.again(refusal, self._patience(call))
            except TooLarge:
                raise self._too_large() from None
            except TimeoutError:
                raise Refusal("query-timeout", call.too_late) from None
            finally:
                self._doors.leave(passage)

    async def _answer(self, call: Call, passage: Passage, question: Question[T]) -> T:
        """One try of a read. If its answer is large, others are served while it is written."""
        one = _single(question)
        group = self._groups.join(passage, one) if one and len(call.body) <= SMALL else None
        if group is not None and (response := await group) is not None:
            return await self._large.answer(call, question, response)
        began = self._clock()
        target = question.target(call.deadline - began)
        ask = self._ask if NEAREST in target else self._ask_leader
        response = await ask(call, passage, target, question.body)
        if one is not None:
            self._groups.note(passage.url, one, self._clock() - began, response)
        return await self._large.answer(call, question, response)

    async def _ask(self, call: Call, passage: Passage, target: str, body: bytes) -> Response:
        try:
            return await self._upstream.post(
                passage.url,
                target,
                body,
                self._config.result_bytes,
                Attempt(),
                until=call.deadline + _GRACE_S,
            )
        except Forsaken as first:
            return await self._ask_new_leader(first, call, passage, target, body)
        except Still as still:
            counted = self._doors.again(passage)
            still.answer.add_done_callback(lambda _answer: self._doors.leave(counted))
            raise

    async def _ask_new_leader(
        self, first: Forsaken, call: Call, passage: Passage, target: str, body: bytes
    ) -> Response:
        """The database has a new leader, and the old one has this read but is silent. Send the read
        again, and return the answer that comes first: the old leader may still live, and just need
        long for the answer. Both reads stay counted until rqlited is done with them."""
        passages = self._doors.again(passage), self._doors.again(passage)
        leave = [functools.partial(self._doors.leave, one) for one in passages]
        first.answer.add_done_callback(lambda _answer: leave[0]())
        attempt = Attempt()
        second = asyncio.ensure_future(
            self._upstream.post(
                passage.url,
                target,
                body,
                self._config.result_bytes,
                attempt,
                until=call.deadline + _GRACE_S,
                done=leave[1],
            )
        )
        try:
            await asyncio.wait((first.answer, second), return_when=asyncio.FIRST_COMPLETED)
            if not second.done() and _good(first.answer):
                return first.answer.result()
            return await second
        finally:
            second.cancel()
            if not attempt.sent:
                leave[1]()

    async def _ask_leader(self, call: Call, passage: Passage, target: str, body: bytes) -> Response:
        """Read from the leader's copy. Before a strong read, and before every read from a leader
        that is not trusted yet (F147), a barrier goes through the Raft log: a tiny read of our own.

        rqlite has strong reads, too, but they put the client's statement itself into the log. Every
        member would run it between the writes, and again after each restart (F123)."""
        url, strong = passage.url, STRONG in target
        if strong:
            target = by_the_leader(target)
        while True:
            leader = None if strong else self._leaders.of(url)
            if leader is None:
                barrier = await self._ask(call, passage, *BARRIER)
                if failed(barrier):
                    return barrier
                leader = barrier.served_by
                self._leaders.trust(url, leader)
            response = await self._ask(call, passage, target, body)
            if failed(response):
                self._leaders.doubt(url)
                return response
            if leader is ANY:
                self._leaders.adopt(url, response.served_by)
                return response
            if response.served_by == leader:
                return response
            self._leaders.doubt(url)

    async def leads(self, call: Call, passage: Passage, *, strong: bool = False) -> bool:
        """Whether the local rqlited leads its group. Then its file has everything that was
        acknowledged. Raises :class:`Refusal`, and what :meth:`Upstream.post` raises."""
        target = query_target(call.deadline - self._clock(), "strong" if strong else "weak")
        response = await self._ask_leader(call, passage, target, _ANY_READ)
        results_of(response, write=False)
        return not response.served_by

    async def _look_near(self, call: Call, passage: Passage, question: Question[object]) -> None:
        """Ask the local copy why the leader sent no answer to its follower. Raises :class:`Refusal`
        when the copy shows the reason: the answer holds a value that cannot be written (F118)."""
        target = nearest(question.target(call.deadline - self._clock()))
        try:
            response = await self._upstream.post(
                passage.url,
                target,
                question.body,
                self._config.result_bytes,
                Attempt(),
                until=call.deadline,
            )
            question.answer(response)
        except Refusal as refusal:
            if refusal.type == "value-not-exact":
                raise
        except (NotSent, Broken, TooLarge, TimeoutError):
            pass  # the caller tries the question again in any case

    async def read_sealed(
        self,
        call: Call,
        name: str,
        question: ReadOne,
        max_stale_s: float | None,
        *,
        wakes: bool = False,
    ) -> bytes | None:
        """Answer from the copy of a sleeping database, without waking it. ``max_stale_s``: how old
        the answer may be; None: it has to be current. ``wakes``: a current answer has the database
        woken a moment later. Returns the JSON body, or None when the question must be read in the
        ordinary way. Raises :class:`Refusal`."""
        if max_stale_s is None and self._doors.is_open(call.app, name):
            return None
        self.admit(call, name)
        found = await self._copies.read(call, name, question.statement, question.rows, max_stale_s)
        if found is None:
            return None
        if wakes and max_stale_s is None:
            self._copies.visit(call.app, name)
        result, age_s = found
        return question.asleep(result, None if max_stale_s is None else age_s)

    async def write(
        self, call: Call, name: str, question: Change[T], moment: datetime | None = None
    ) -> T | ForwardedAnswer:
        """Ask a question that writes, and return its answer. Raises :class:`Refusal`.

        ``moment``: the time for defaults and triggers. Without it the question is asked again if it
        turns out to need one, so it must have no effect when a statement fails."""
        tries = _Tries()
        body = question.body
        joining = _joining(question)
        while True:
            passage = await self._enter(call, name, tries)
            if isinstance(passage, ForwardedAnswer):
                return passage
            attempt = Attempt()
            check = functools.partial(
                self._storage.check, call.app, passage.incarnation, question.growth
            )
            # When the deadline ends this request, rqlited still works on the write, so it stays
            # counted until rqlited is done.
            done = functools.partial(self._doors.leave, passage)
            at = moment or self._moments.of(passage.incarnation)
            try:
                check()
                if joining and not tries.refused:
                    table = into(joining.verdict)
                    response = await self._commits.post(
                        passage.url, body, attempt, call.deadline, done, check, table, at
                    )
                else:
                    timed = Timed(at)
                    response = await self._upstream.post(
                        passage.url,
                        question.target(call.deadline - self._clock()),
                        functools.partial(_checked, timed.request(body), check),
                        self._config.result_bytes,
                        attempt,
                        until=call.deadline,
                        done=done,
                    )
                    response = timed.response(response)
                if at is not None or not self._moments.missed(passage.incarnation, response):
                    return await self._large.answer(call, question, response)
            except TimeoutError:
                raise Refusal(
                    "query-timeout", call.too_late, may_have_committed=attempt.sent
                ) from None
            except NotSent:
                tries.refused += 1
            except Refusal as refusal:
                if refusal.type == "may-have-committed":
                    if not call.repeatable:
                        raise
                    call.doubt.there = True
                tries.again(refusal, self._patience(call))
            except Broken as error:
                if not call.repeatable:
                    raise Refusal(
                        "may-have-committed",
                        f"{error}; it may still happen: repeat it only with its key",
                        True,
                    ) from None
                call.doubt.there = True
                tries.refused += 1
            except TooLarge:
                raise Refusal("result-too-large", "the rows returned are too large", True) from None
            finally:
                if not attempt.sent:
                    self._doors.leave(passage)

    async def _enter(self, call: Call, name: str, tries: _Tries) -> Passage | ForwardedAnswer:
        """A passage to the local rqlited; or the whole answer, when another node serves the
        database."""
        if (
            not (tries.refused or self._storage.closed or call.incarnation)
            and self._room(call.app)
            and (passage := self._doors.enter(call.app, name)) is not None
        ):
            return passage  # the door is open
        asked_again = False
        while True:
            way = await self.way(call, name, tries.refused)
            if isinstance(way, Passage):
                return way
            try:
                return ForwardedAnswer(await self._forwarding.send(way, call))
            except NotEntered as error:
                self._routes.drop(call.app, name)
                if asked_again:
                    raise error.refusal from None
                asked_again = True
                tries.refused += 1
            except Refusal as refusal:
                if (
                    refusal.status >= 500
                ):  # not the statement's fault: choose another member next time
                    self._routes.drop(call.app, name)
                raise

    async def way(self, call: Call, name: str, refused: int) -> Passage | tuple[Hop, ...]:
        """Where the query can go: a passage to the local rqlited, or the gateways of the nodes that
        serve the database. ``refused``: how many tries led nowhere."""
        if not self._room(call.app):
            raise Refusal("busy", f"{self._in_flight} queries are in flight")
        by_write = self._config.writes_create
        wanted = call.writes and by_write if call.creates is None else call.creates
        room = recovers(call) or not self._storage.is_full(call.app)
        self.admit(call, name)
        try:
            way = await self._queues.way(
                call.app,
                name,
                call.deadline,
                forwarded=call.caller.forwarded,
                # A database takes room on several nodes for good (F128, F144).
                creates=wanted and call.caller.may("write") and room,
                refused=refused,
            )
        except Refusal as refusal:
            if refusal.type != "no-such-database":
                raise
            self.admit(call, name)  # a recovery may have dropped it meanwhile
            if wanted:
                self._storage.check_new(call)
            how = "its first write, or `torpor create`," if by_write else "`torpor create`"
            raise Refusal(refusal.type, f"{refusal.detail}: {how} creates it") from None
        try:
            # It may have waited since before the recovery, or before a drop.
            self.admit(call, name, way.incarnation if isinstance(way, Passage) else "")
        except Refusal:
            if isinstance(way, Passage):
                self._doors.leave(way)
            raise
        return way

    @property
    def _in_flight(self) -> int:
        return self._doors.in_flight + self._forwarding.in_flight

    def _room(self, app: str) -> bool:
        """Queries whose clients have left may stay for ever. They must not keep out an application
        that has only a few of them (F289)."""
        most = self._config.in_flight
        return self._in_flight < most or self._doors.in_flight_of(app) < most // 4

    def _patience(self, call: Call) -> float:
        """For how many seconds a query is tried again while rqlited refuses it. This ends a moment
        before the query's own deadline, so that its client still gets the cause."""
        left = call.deadline - self._clock()
        return min(self._config.wait_timeout_s, left - _LAST_WORD_S)

    def _too_large(self) -> Refusal:
        return Refusal(
            "result-too-large", f"more than {self._config.result_bytes} bytes: use LIMIT"
        )
