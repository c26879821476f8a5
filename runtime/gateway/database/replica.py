"""The local replica of an awake database: read consistency, and requests to its rqlited.

Sessions read the replica's files directly, so these must have every acknowledged write:

- The leader's files do, once it has applied its log. A new leader may not have, so it first passes
  a *barrier*: a read that goes through the log.
- A default read needs a lease for the time at which it arrived
  (:mod:`runtime.gateway.database.leases`). If it gets none, it is run as a strong read.
- A strong read needs a barrier that was sent after it arrived. All reads that wait share one, as
  with ReadIndex (Ongaro 2014, section 6.4). This assumes nothing about clocks.
- rqlited goes on after an entry has failed on it. So a barrier counts only if the files then agree
  with the replica's own log (:meth:`Replica.verify`).
- A *stand-in* is a follower that serves because the leader's gateway cannot. It fetches the
  leader's batch count, and waits until it has caught up.
- A read with consistency ``none`` may be stale, but it never sees a state from before the start of
  this rqlited (:attr:`Gate.baseline`).
- A barrier waits behind the commit of a large change, which can take minutes. Default reads go on
  under their lease meanwhile.
- rqlited may be paused. Every request to it passes :meth:`Replica._send`, which has the node keep
  it running. Nothing waits for that, because the request waits in its socket.
"""

from __future__ import annotations

import asyncio
import functools
import math
from collections.abc import Awaitable, Callable, Coroutine
from pathlib import Path
from typing import Any, Final, TypeVar

import orjson

from runtime.common.channel.frames import Gate, RqlitedInUse
from runtime.common.machine.directories import ReplicaFiles
from runtime.common.pages import outer
from runtime.common.pages.log_check import Comparison, LogCheck, Row, Unknown
from runtime.common.requests.calls import Call
from runtime.common.requests.problems import ApiError, Retry
from runtime.common.sql import batch
from runtime.common.sql.messages import Outcome, Reply, Request, WriterState
from runtime.gateway.database.gates import Gates, Permit
from runtime.gateway.database.reads import Reads
from runtime.gateway.database.responses import (
    NOT_LEADER,
    StaleRead,
    failure,
    results_of,
    results_of_batch,
)
from runtime.gateway.database.upstream.client import Upstream
from runtime.gateway.database.upstream.connection import (
    Broken,
    NotSent,
    RaftTarget,
    Response,
    TooLarge,
)
from runtime.gateway.pool.sandboxes import Sandboxes, Source

_LINGER_S: Final = 0.05
"""The node learns this long after the last response that rqlited is no longer needed. So a series
of requests takes two frames."""
CATCH_UP_S: Final = 2.0
"""How long a follower may take to apply what its leader has committed."""
_CHECK_S: Final = 15.0
_POLL_S: Final = 0.002
_WATCH_S: Final = 0.5
"""While a request waits in Raft's log, its progress and its alternatives are checked this often."""
_ANSWER_BYTES: Final = 64 << 20
_LEADER_ONLY: Final = "/db/query?level=none&freshness=1ns"
"""A follower rejects this as stale without contacting its leader, which might be down."""
_STRONG: Final = "/db/query?level=strong&noparse"
_WEAK: Final = "/db/query?level=weak&noparse"
_NOTHING: Final = b'["SELECT 1"]'
_POSITION: Final = orjson.dumps([batch.POSITION])
_NO_REPORT: Final = (NotSent, Broken, TimeoutError, ValueError, LookupError, TypeError)

T = TypeVar("T")


class Differs(Retry):
    """The replica's file differs from its log, and the node is about to restart its rqlited."""

    def __init__(self) -> None:
        super().__init__(ApiError("unavailable", "this replica has failed to apply a write"))


def _behind() -> Retry:
    return Retry(ApiError("unavailable", "this replica is behind its leader"))


def not_leading() -> Retry:
    return Retry(ApiError("not-leading", "this node does not lead the database"))


class Replica:
    """The local replica of one awake database. ``gate`` is the newest state of its gate that the
    node has sent. ``report`` sends the node a
    :class:`runtime.common.channel.frames.ReplicaDamaged`."""

    def __init__(
        self,
        gate: Gate,
        gates: Gates,
        upstream: Upstream,
        report: Callable[[Gate, str], None],
        sandboxes: Sandboxes,
    ) -> None:
        self.gate: Gate = gate
        self._gates = gates
        self._upstream = upstream
        self._report = report
        self._files = ReplicaFiles.around(Path(gate.file))
        self._log_check = LogCheck(self._files)
        self._comparing = asyncio.Lock()
        self._sandboxes = sandboxes
        self.source = Source.running(gate.file, gate.run)
        self._reads = Reads(sandboxes, gate.app, gate.name, self.source, gate.baseline)
        self.trusted = False
        """The replica has been the leader with its log applied, and nothing has suggested a change
        since."""
        self._doubts = 0
        self._barrier_at = 0.0
        """The monotonic time at which the last barrier was sent that this replica passed as the
        leader."""
        self._checks: dict[bool, asyncio.Task[Retry | None]] = {}
        """The checks that reads wait for, by whether those are strong."""
        self._requests = 0
        """How many requests rqlited is working on."""
        self._in_use = False
        self._linger: asyncio.TimerHandle | None = None

    def reopened(self, gate: Gate) -> None:
        """Record that the gate has opened again, perhaps to an rqlited that has restarted."""
        if gate.run != self.gate.run:
            # Files that were moved away look like those of a database that nobody writes to.
            self._sandboxes.forget(self.source)
            self.source = Source.running(gate.file, gate.run)
            self._reads = Reads(self._sandboxes, gate.app, gate.name, self.source, gate.baseline)
            self._files = ReplicaFiles.around(Path(gate.file))
            self._log_check = LogCheck(self._files)
            # The node knows of no use of the new process, which may have a request already.
            self._report_use(in_use=self._requests > 0)
        self.gate = gate
        self.distrust()

    def distrust(self) -> None:
        """Require a barrier, because there may be another leader or this rqlited may have
        restarted."""
        self.trusted = False
        self._doubts += 1

    async def _send(
        self, permit: Permit, target: str | RaftTarget, body: bytes | None, deadline: float
    ) -> Response:
        """Send one request to rqlited. The request keeps the database awake and its process running
        until rqlited is done with it, even if nobody waits any more (P30)."""
        own = self._gates.again(permit)

        def done() -> None:
            self._gates.leave(own)
            self._requests -= 1
            if not self._requests and self._linger is None:
                self._linger = asyncio.get_running_loop().call_later(_LINGER_S, self._end_use)

        self._requests += 1
        if not self._in_use:
            self._report_use(in_use=True)
        return await self._upstream.send(
            own.url, target, body, _ANSWER_BYTES, until=deadline, done=done
        )

    def _end_use(self) -> None:
        self._linger = None
        if not self._requests:
            self._report_use(in_use=False)

    def _report_use(self, *, in_use: bool) -> None:
        self._in_use = in_use
        self._gates.send(RqlitedInUse(self._gates.worker, self.gate.incarnation, in_use))

    async def post(
        self, permit: Permit, target: str | RaftTarget, body: bytes, deadline: float
    ) -> Response:
        """Send one request to rqlited. Raises what :meth:`Upstream.send` raises."""
        try:
            response = await self._send(permit, target, body, deadline)
        except BaseException:
            self.distrust()
            raise
        if response.served_by:
            self.distrust()
        return response

    async def execute(
        self, permit: Permit, command: bytes, deadline: float
    ) -> list[dict[str, Any]]:
        """Have the leader commit an encoded batch, and return its results. At most one rqlited
        gives the batch to Raft. Raises :class:`ApiError`, and what :meth:`post` raises."""
        response = await self.post(permit, RaftTarget(self.gate.raft), command, deadline)
        if response.body == NOT_LEADER:
            # This is a stand-in, or the leader has just changed. A Raft port forwards nothing.
            self.distrust()
            target = RaftTarget(self.gate.raft, await self._leader_address(permit, deadline))
            response = await self.post(permit, target, command, deadline)
        return results_of_batch(response)

    async def while_applying(
        self,
        request: Coroutine[Any, Any, T],
        seconds: float,
        on_progress: Callable[[], None] = lambda: None,
    ) -> T:
        """Run a request that goes through Raft's log, and wait for as long as this replica is
        applying that log. SQLite writes a large transaction to its write-ahead log as it goes, so
        each change of that file counts as progress.

        Raises TimeoutError after so many ``seconds`` without progress, and whatever ``request``
        raises."""
        clock = asyncio.get_running_loop().time
        task = asyncio.create_task(request)
        progress_at = clock()
        wal = self._files.wal_state
        try:
            while not (await asyncio.wait((task,), timeout=_WATCH_S))[0]:
                earlier, wal = wal, self._files.wal_state
                if wal != earlier:
                    progress_at = clock()
                    on_progress()
                elif clock() > progress_at + seconds:
                    raise TimeoutError
            return task.result()
        finally:
            task.cancel()

    async def _leader_address(self, permit: Permit, deadline: float) -> str:
        """Return the Raft address to which rqlited forwards a read, or nothing if it leads by now.
        Raises :class:`NotSent`, or an :class:`ApiError` by which nothing has committed."""
        try:
            response = await self.post(permit, _WEAK, _NOTHING, deadline)
        except (Broken, TooLarge, TimeoutError) as error:
            raise NotSent(str(error) or "the leader did not respond") from error
        results_of(response)
        return response.served_by.decode()

    async def request(
        self, permit: Permit, target: str, body: bytes, deadline: float
    ) -> tuple[list[dict[str, Any]], bool]:
        """Send a request that is safe to repeat. Returns its results, and whether this replica
        produced them, rather than its leader. Raises :class:`Retry`."""
        try:
            response = await self.post(permit, target, body, deadline)
            return results_of(response), not response.served_by
        except (NotSent, Broken, TooLarge, TimeoutError) as error:
            raise Retry(ApiError("unavailable", str(error) or "rqlited did not answer")) from error
        except ApiError as problem:
            self.distrust()
            if not isinstance(problem, StaleRead):
                raise Retry(problem) from None
            raise not_leading() from None

    async def check_role(self, permit: Permit, deadline: float) -> None:
        """Raises :class:`Retry` unless rqlited believes that it leads."""
        await self.request(permit, _LEADER_ONLY, _NOTHING, deadline)

    async def barrier(self, permit: Permit, deadline: float) -> bool:
        """Have a majority confirm the leader. Returns whether that is this replica, which then has
        everything that was committed before. Raises :class:`Retry`."""
        _, leads = await self.through_log(permit, _STRONG, _NOTHING, deadline)
        return leads

    async def through_log(
        self, permit: Permit, target: str, body: bytes, deadline: float
    ) -> tuple[list[dict[str, Any]], bool]:
        """Like :meth:`request`, but for a request that becomes a Raft entry and so also acts as a
        barrier."""
        doubts = self._doubts
        began = self._gates.clock()
        results, leads = await self.request(permit, target, body, deadline)
        if leads:
            await self.verify(permit, deadline)
            self._barrier_at = max(self._barrier_at, began)
        if leads and doubts == self._doubts:
            self.trusted = True
        return results, leads

    async def position(self, permit: Permit, level: str, deadline: float) -> list[int]:
        """Return the row of :data:`batch.POSITION`, at a consistency level. Raises
        :class:`Retry`."""
        target = f"/db/query?level={level}&noparse"
        (result, *_), _ = await self.request(permit, target, _POSITION, deadline)
        if not result.get("values"):
            raise Retry(failure(str(result.get("error")), write=False))
        return result["values"][0]

    async def read(self, call: Call, permit: Permit, request: Request, consistency: str) -> Outcome:
        """Run a request that needs no write lock. Raises :class:`Retry` and :class:`ApiError`."""
        batches = await self.confirm(call, permit, consistency)
        run = functools.partial(self._reads.run, call, request, batches)
        return (await self.caught_up(permit, call.deadline, run)).outcomes[0]

    async def confirm(self, call: Call, permit: Permit, consistency: str = "weak") -> int:
        """Make sure that a read of the files from now on has this consistency. Returns how many
        batches they must show for that. Raises :class:`Retry`."""
        arrived = self._gates.clock()
        if consistency == "none":
            return 0
        if call.stand_in:
            token, batches, *_ = await self.position(permit, "strong", call.deadline)
            await self.reached(permit, WriterState(token, batches), call.deadline)
            return batches
        strong = consistency == "strong"
        leases = self._gates.leases
        while arrived >= self._barrier_at:
            if not strong and self.trusted and leases.covers(permit.incarnation, arrived):
                break
            if (check := self._checks.get(strong)) is None:
                own = self._gates.again(permit)
                check = asyncio.create_task(self._check(own, arrived, strong=strong))
                self._checks[strong] = check
            left = call.deadline - asyncio.get_running_loop().time()
            await asyncio.wait((check,), timeout=min(left, _WATCH_S))
            if not check.done():
                if left <= _WATCH_S:
                    raise ApiError("query-timeout", call.too_late)
                if not strong and self.trusted:  # The check's barrier may wait for much longer.
                    leases.request_again(permit.incarnation)
            elif (retry := check.result()) is not None:
                raise Retry(retry.problem)
        return 0

    async def verify(self, permit: Permit, deadline: float) -> None:
        """Make sure that the file has every entry of its log up to that of a request which has just
        succeeded on this replica (``specs/design/writes.md#the-log-decides``). Raises
        :class:`Retry`."""
        comparison = self._log_check.compare_quickly() or await self._compare()
        # If the file lacks only the last entry, that came after the request.
        if comparison.lacks is not None and not comparison.only_last:
            comparison = await self._compare_applied(permit, deadline)
        if comparison.row is None:
            raise _behind()

    async def reached(self, permit: Permit, position: WriterState, deadline: float) -> Row:
        """Wait until the file is at this position or a later one, and has got there as its log
        prescribes. Returns the file's row. Raises :class:`Retry`."""
        clock = asyncio.get_running_loop().time
        until = None
        while True:
            row = (self._log_check.compare_quickly() or await self._compare()).row
            if row is not None and (row.fencing_token, row.batches) >= (
                position.fencing_token,
                position.batches,
            ):
                return row
            if row is None:
                await self._compare_applied(permit, deadline)
            if until is None:
                until = min(deadline, clock() + CATCH_UP_S)
                await self.barrier(permit, deadline)  # It lets followers learn what is committed.
            elif clock() > until:
                raise _behind()
            else:
                await asyncio.sleep(_POLL_S)

    async def _compare(self) -> Comparison:
        try:
            # Whoever has waited here continues from the end of the comparison before.
            async with self._comparing:
                return await asyncio.to_thread(self._log_check.compare)
        except Unknown as error:
            raise Retry(ApiError("unavailable", f"this replica is not usable: {error}")) from None
        except outer.Damaged as damage:
            raise self.damaged(str(damage)) from None

    async def _compare_applied(self, permit: Permit, deadline: float) -> Comparison:
        """Raise :class:`Differs` if the file lacks an entry that rqlited has applied. This takes
        milliseconds, because only rqlited's status has its applied index."""
        try:
            status = await self._send(permit, "/status", None, deadline)
            applied = int(orjson.loads(status.body)["store"]["fsm_index"])
        except _NO_REPORT as error:
            raise Retry(ApiError("unavailable", "rqlited did not report its status")) from error
        comparison = await self._compare()
        if comparison.differs(applied):
            self.distrust()
            self._report(self.gate, "")
            raise Differs
        return comparison

    async def _check(self, permit: Permit, arrived: float, *, strong: bool) -> Retry | None:
        """Obtain a lease for the monotonic time ``arrived``, or pass a barrier if there is none or
        the reads are ``strong``."""
        deadline = asyncio.get_running_loop().time() + _CHECK_S
        try:
            if not self.trusted:
                await self.check_role(permit, deadline)
            elif not strong and await self._gates.leases.wait(permit.incarnation, arrived):
                return None
            # A barrier that times out ends the trust in this replica, and so the use of leases.
            if not await self.while_applying(self.barrier(permit, math.inf), _CHECK_S):
                return not_leading()
        except Retry as retry:
            return retry
        except TimeoutError:
            return Retry(ApiError("unavailable", "rqlited did not answer"))
        finally:
            del self._checks[strong]
            self._gates.leave(permit)
        return None

    async def caught_up(
        self, permit: Permit, deadline: float, run: Callable[[], Awaitable[Reply]]
    ) -> Reply:
        """Call ``run`` until the replica is no longer behind, and return that reply. Raises
        :class:`Retry` if the replica does not catch up in time, or is damaged."""
        reply = await run()
        if reply.status == "behind":
            clock = asyncio.get_running_loop().time
            until = min(deadline, clock() + CATCH_UP_S)
            await self.barrier(permit, deadline)  # its entry lets followers learn what is committed
            while (reply := await run()).status == "behind":
                if clock() > until:
                    raise _behind()
                await asyncio.sleep(_POLL_S)
        return self.unless_damaged(reply)

    def unless_damaged(self, reply: Reply) -> Reply:
        """Return the reply, or raise the result of :meth:`damaged` if the sandbox has found
        damage."""
        if reply.status == "damaged":
            errors = (outcome.error.detail for outcome in reply.outcomes if outcome.error)
            raise self.damaged(next(errors, "its sandbox says so"))
        return reply

    def damaged(self, because: str) -> Retry:
        """Have the node repair this replica, and return the exception that sends a call to another
        member."""
        self._report(self.gate, because)
        return Retry(ApiError("unavailable", f"this replica is damaged: {because}"))
