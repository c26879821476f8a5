"""Queues for queries that wait until their database is available.

However many queries wait for a database, the worker sends the node only one request for each kind
of query. For example, the queries that may create the database are one kind. Waits are bounded in
number and time. Each ends with a permit, with the gateways of other nodes, or with an error. A
forwarded query never gets gateways, so only a member with a replica can relay it.

A *permit* lets one query through the *gate* of the local replica, which the node opens when the
database is awake. A node keeps only a limited number of databases awake, so a wake may have to wait
for a free *slot*.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress
from itertools import product
from typing import Any, Final, NamedTuple

from attrs import define, evolve, field

from protocol.workers import DatabaseRequest, Described, DescribeDatabase, Hop, RevokeTokens, Route
from runtime.common.channel.frames import (
    Abandoned,
    Answer,
    ListNames,
    Names,
    Operate,
    Operated,
    Request,
    request_of,
)
from runtime.common.channel.worker_config import WorkerConfig
from runtime.common.machine import clock
from runtime.common.operations.declaration import Operation
from runtime.common.requests.calls import CLIENT_LEFT, DROPPED, Call
from runtime.common.requests.problems import LOST_NODE, ApiError
from runtime.common.trust.tokens import unauthorized
from runtime.gateway.database.gates import Gates, Permit
from runtime.gateway.routing.routes import Routes
from torpor.backoff import Backoff

_UNKNOWN: Final = ("stopping", "query-timeout", "members-unheard", "may-have-committed")
"""After an error of these types, a change that was sent to the node may still have happened."""
_FIRST_PAUSE_S: Final = 0.02
_LONGEST_PAUSE_S: Final = 0.25
"""The longest pause between a query's attempts to enter its database. Attempts can fail repeatedly,
because the node reports the gate of a dead rqlited as open until it notices the exit."""
_CANCELLED_POLL_S: Final = 0.1


_ToNode = DatabaseRequest | ListNames | DescribeDatabase | RevokeTokens | Operate


class _Key(NamedTuple):
    """Identifies a queue: queries wait together if they have the same database and the same flags.
    :meth:`Queues.way` explains the flags."""

    app: str
    name: str
    forwarded: bool
    creates: bool
    passive: bool


@define(eq=False)
class _Queue:
    """The queries of one worker that wait for the same database, and have the same flags."""

    pending: Request | None = None
    """The id of the request that was sent to the node on behalf of all waiting queries, or None if
    no request is outstanding."""
    extended: float = 0.0
    """The loop time until which the queries may keep waiting, because the wake has made progress.
    No query waits beyond its own deadline."""
    shortage: ApiError | None = None
    """If the node is delaying the wake because it lacks CPU time or a free slot, the error that the
    queries get when they time out. Otherwise None."""
    waiters: dict[asyncio.Future[None], None] = field(factory=dict[asyncio.Future[None], None])
    """A future for each waiting query. The dictionary serves as an ordered set, so that queries are
    resumed in the order of their arrival."""


class Queues:
    """Holds the queries that wait for their databases to wake, and sends the worker's other
    requests to the node. ``send`` queues a frame for the node."""

    def __init__(
        self,
        config: WorkerConfig,
        gates: Gates,
        routes: Routes,
        send: Callable[[_ToNode | Abandoned], None],
    ) -> None:
        self._config = config
        self._gates = gates
        self._routes = routes
        self._send = send
        self._sequence = 0
        self._waiting = 0
        self._queues: dict[_Key, _Queue] = {}
        self._pending: dict[Request, _Key] = {}
        self._pieces: list[bytes] = []
        """The part of an :class:`Operated` body that has arrived. The node sends no other frame
        between its pieces."""
        self._direct: dict[Request, asyncio.Future[Any]] = {}
        """The futures for the node's responses to requests that belong to no queue, by request
        id."""

    async def way(
        self,
        app: str,
        name: str,
        deadline: float,
        *,
        forwarded: bool,
        creates: bool,
        passive: bool = False,
        failed_tries: int = 0,
    ) -> Permit | tuple[Hop, ...]:
        """Wait until the database can be used, and have the node wake it if necessary. Returns a
        permit for the local replica, or the gateways of the other nodes that serve it.

        Args:
            deadline: In loop time.
            forwarded: The query came from another gateway, so it can only get a permit.
            creates: Create the database if it does not exist.
            passive: See :attr:`Call.passive`.
            failed_tries: The number of attempts of this query that have failed. If it is not 0,
                pause first, and consult the node even if the gate seems open.

        Raises:
            ApiError: The node's cause, or ``wake-timeout``, ``busy`` or ``stopping``.
        """
        key = _Key(app, name, forwarded, creates, passive)
        if not failed_tries and (way := self._known_way(key)):
            return way
        until = min(deadline, asyncio.get_running_loop().time() + self._config.wait_timeout_s)
        backoff = Backoff(_FIRST_PAUSE_S, _LONGEST_PAUSE_S, failures=max(0, failed_tries - 1))
        if failed_tries:
            await self._pause(backoff.next(), until)
        while True:
            until = await self._wait_once(key, until, deadline)
            if way := self._known_way(key):
                return way
            # The gate closed again before this query could enter, or the node wrongly takes it for
            # open. Back off, to avoid a tight loop.
            await self._pause(backoff.next(), until)

    def _known_way(self, key: _Key) -> Permit | tuple[Hop, ...] | None:
        permit = self._gates.enter(key.app, key.name, passive=key.passive)
        if permit is not None or key.forwarded or not self._gates.serving:
            return permit
        if self._gates.hands_over(key.app, key.name):
            return None
        return self._routes.get(key.app, key.name)

    async def _pause(self, seconds: float, deadline: float) -> None:
        left = deadline - asyncio.get_running_loop().time()
        if left <= seconds:
            raise ApiError("wake-timeout", "the database stopped again right after it woke: retry")
        await asyncio.sleep(seconds)

    async def _wait_once(self, key: _Key, until: float, deadline: float) -> float:
        """Wait until the gate opens or the node responds, but only until the loop time ``until``.
        Progress of the wake extends ``until``, at most to ``deadline``. Returns the new value of
        ``until``. Raises :class:`ApiError` with the node's error, or on a timeout or a full
        queue."""
        if not self._gates.serving:
            raise ApiError("stopping", LOST_NODE)
        config = self._config
        queue = self._queues.get(key)
        if self._waiting >= config.waiting or (
            queue is None and len(self._queues) >= config.waiting
        ):
            raise ApiError(
                "busy", f"{self._waiting} queries already wait for databases to wake: retry later"
            )
        if queue is None:
            queue = self._queues[key] = _Queue()
        if len(queue.waiters) >= config.waiting_per_database:
            raise ApiError(
                "busy",
                f"{len(queue.waiters)} queries already wait for this database to wake: retry later",
            )
        if queue.pending is None:
            queue.pending = self._next_request_id()
            self._pending[queue.pending] = key
            elsewhere = self._gates.is_stalled(key.app, key.name)
            self._send(DatabaseRequest(0, queue.pending, elsewhere=elsewhere, **key._asdict()))
        loop = asyncio.get_running_loop()
        waiter = loop.create_future()
        began = loop.time()
        queue.waiters[waiter] = None
        self._waiting += 1
        try:
            while True:
                await asyncio.wait((waiter,), timeout=until - loop.time())
                extended = deadline if queue.shortage else queue.extended
                before, until = until, max(until, min(deadline, extended))
                if waiter.done():
                    # The node counts the wait for a slot from the first query of this queue. One
                    # that came later, and has most of its time left, requests a slot again.
                    problem = waiter.exception()
                    early = 2 * loop.time() < began + deadline
                    full = isinstance(problem, ApiError) and problem.type == "max-databases"
                    if not (full and queue.shortage and early):
                        waiter.result()
                    return until
                if until == before and queue.shortage:
                    raise evolve(queue.shortage)
                if until == before:
                    raise ApiError(
                        "wake-timeout",
                        "the database did not wake in time, but is still starting: try again",
                    )
        finally:
            waiter.cancel()
            self._waiting -= 1
            del queue.waiters[waiter]
            self._drop_if_over(key, queue)

    def progressed(self, app: str, name: str, shortage: str, detail: str) -> None:
        """Restart the timeout of the waiting queries, because the wake of this database has made
        progress. If the node is delaying the wake for lack of CPU time or a free slot, ``shortage``
        is an error type. The queries then wait until their own deadlines, and fail with that type
        and ``detail``."""
        until = asyncio.get_running_loop().time() + self._config.wait_timeout_s
        for queue in self._queues_of(app, name):
            queue.extended = until
            queue.shortage = ApiError(shortage, detail) if shortage else None

    def _queues_of(self, app: str, name: str) -> list[_Queue]:
        keys = (_Key(app, name, *flags) for flags in product((False, True), repeat=3))
        return [self._queues[key] for key in keys if key in self._queues]

    async def names(self, app: str, prefix: str, cursor: str, deadline: float) -> Names:
        """Fetch a page of the application's databases from the node. Raises :class:`ApiError`."""
        request = ListNames(self._config.worker, self._next_request_id(), app, prefix, cursor)
        return await self._request_from_node(request, deadline)

    async def describe(
        self, app: str, name: str, deadline: float, incarnation: str = ""
    ) -> Described:
        """Fetch the node's description of the database ``name``, such as its incarnation and phase,
        without waking it. If ``incarnation`` is given and was dropped, the response reports that
        instead. Raises :class:`ApiError`."""
        request = DescribeDatabase(0, self._next_request_id(), app, name, incarnation)
        return await self._request_from_node(request, deadline)

    async def describe_for(self, call: Call, name: str) -> Described:
        """Like :meth:`describe`, but fail if the caller is restricted to another incarnation."""
        described = await self.describe(call.app, name, call.deadline)
        if not call.caller.reaches(described.incarnation):
            raise unauthorized(DROPPED)
        return described

    async def revoke_tokens(self, incarnation: str, deadline: float) -> None:
        """Have all tokens of a database revoked. Raises :class:`ApiError`."""
        await self._request_from_node(
            RevokeTokens(0, self._next_request_id(), incarnation), deadline
        )

    async def operate(self, operation: Operation[Any], call: Call, arguments: bytes) -> bytes:
        """Have the node run a management operation with the JSON ``arguments``, and return the body
        of its response. Raises :class:`ApiError`."""
        call.caller.check()
        expires = call.caller.validity.expires if call.caller.validity else math.inf
        order = Operate(
            self._config.worker,
            self._next_request_id(),
            operation.name,
            arguments,
            call.caller.who,
            call.request_id,
            clock.monotonic(),
            call.address,
            call.idempotency_key,
            call.caller.credential,
            0 if expires == math.inf else int(expires),
            call.caller.audited_claims,
        )
        abandoned = Abandoned(self._config.worker, order.request)
        # A client with an idempotency key may come back for the result, so its operation goes on.
        ignored = CLIENT_LEFT if call.idempotency_key and operation.stores_result else ""

        async def notify_when_cancelled() -> None:
            with suppress(ApiError):
                while call.ticket.cancelled in ("", ignored):
                    await asyncio.sleep(_CANCELLED_POLL_S)
                    call.caller.check()  # A restore may take minutes, and outlive its key.
            self._send(abandoned)

        watch = None if operation.waits else asyncio.create_task(notify_when_cancelled())
        try:
            return (await self._request_from_node(order, call.deadline)).body
        except ApiError as problem:
            is_unknown = operation.changes and problem.type in (*_UNKNOWN, "internal-error")
            may_have_committed = is_unknown or problem.may_have_committed
            raise evolve(problem, may_have_committed=may_have_committed) from None
        except asyncio.CancelledError:
            if operation.waits:
                self._send(abandoned)
            raise
        finally:
            if watch is not None:
                watch.cancel()

    async def others(
        self, app: str, name: str, deadline: float, *, passive: bool = False
    ) -> tuple[Hop, ...]:
        """Fetch the gateways of the other members that serve this database. Raises
        :class:`ApiError`."""
        request = DatabaseRequest(
            0, self._next_request_id(), app, name, elsewhere=True, creates=False, passive=passive
        )
        return await self._request_from_node(request, deadline) or ()

    async def elsewhere(self, app: str, name: str, deadline: float) -> bool:
        """Whether other members can serve a database whose rqlited here is stalled."""
        try:
            return bool(await self.others(app, name, deadline))
        except ApiError:
            return False

    async def others_take_writes(self, app: str, name: str, deadline: float) -> bool:
        """Return whether other, healthy members can take this database's writes while this node's
        disk is nearly full. If so, they also take over its leadership (P78)."""
        request = DatabaseRequest(
            0, self._next_request_id(), app, name, creates=False, disk_short=True
        )
        try:
            return bool(await self._request_from_node(request, deadline))
        except ApiError:
            return False

    async def _request_from_node(self, request: _ToNode, deadline: float) -> Any:
        if not self._gates.serving:
            raise ApiError("stopping", LOST_NODE)
        if len(self._direct) >= self._config.waiting:
            raise ApiError("busy", "too many requests wait for the node: retry later")
        answer = self._direct[request.request] = asyncio.get_running_loop().create_future()
        self._send(request)
        try:
            async with asyncio.timeout_at(deadline):
                return await answer
        except TimeoutError:
            raise ApiError("query-timeout", "the node did not respond: retry") from None
        finally:
            del self._direct[request.request]

    def opened(self, app: str, name: str) -> None:
        """Resume the queries that wait for this database, because its gate has opened."""
        for queue in self._queues_of(app, name):
            for waiter in queue.waiters:
                if not waiter.done():
                    waiter.set_result(None)

    def answered(self, answer: Answer) -> None:
        """Pass the node's error or empty response to whoever waits for that request. A response for
        which nobody waits is ignored."""
        problem = None
        if answer.type:
            problem = ApiError(
                answer.type, answer.detail, answer.may_have_committed, limit=answer.limit
            )
        direct = self._direct.get(answer.request)
        if direct is not None and not direct.done():
            if problem:
                direct.set_exception(problem)
            else:
                direct.set_result(None)
        self._finish(self._pending.pop(answer.request, None), problem)

    def routed(self, routed: Route) -> None:
        """Handle the node's response that other nodes serve a database. The route is cached, and
        the waiting queries go on. Queries that were forwarded to this node fail instead, so that
        they are not forwarded again."""
        key = self._pending.pop(routed.request, None)
        direct = self._direct.get(routed.request)
        if direct is not None and not direct.done():
            direct.set_result(routed.hops)
        if key is not None and key.forwarded:
            self._finish(
                key, ApiError("not-a-member", "this node does not serve the database: retry")
            )
        else:
            self._routes.learn(routed.app, routed.name, routed.hops)
            self._finish(key, None)

    def _finish(self, key: _Key | None, problem: ApiError | None) -> None:
        queue = self._queues.get(key) if key is not None else None
        if key is None or queue is None:
            return
        queue.pending = None
        for waiter in queue.waiters:
            if waiter.done():
                continue
            if problem is not None:
                waiter.set_exception(problem)
            else:
                waiter.set_result(None)
        self._drop_if_over(key, queue)

    def responded(self, frame: Names | Described | Operated) -> None:
        """Pass the node's response to the caller that has sent a :class:`ListNames`,
        :class:`DescribeDatabase` or :class:`Operate`. A response in several frames is first put
        together."""
        if isinstance(frame, Operated):
            self._pieces.append(frame.body)
            if frame.more:
                return
            frame = Operated(frame.request, b"".join(self._pieces))
            self._pieces.clear()
        answer = None if frame.request is None else self._direct.get(frame.request)
        if answer is not None and not answer.done():
            answer.set_result(frame)

    def shut(self) -> None:
        """Fail every waiting query and request, because the node is dead or hangs."""
        for queue in self._queues.values():
            for waiter in queue.waiters:
                if not waiter.done():
                    waiter.set_exception(ApiError("stopping", LOST_NODE))
        for answer in self._direct.values():
            if not answer.done():
                answer.set_exception(ApiError("stopping", LOST_NODE))

    def _drop_if_over(self, key: _Key, queue: _Queue) -> None:
        if not queue.waiters and queue.pending is None and self._queues.get(key) is queue:
            del self._queues[key]

    def _next_request_id(self) -> Request:
        self._sequence += 1
        return request_of(self._config.worker, self._sequence)
