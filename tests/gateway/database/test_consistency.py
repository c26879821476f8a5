"""A read has every write that was acknowledged before it arrived, or it is tried elsewhere."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Any

import orjson
import pytest

from protocol.workers import LeaseGranted
from runtime.common.channel.frames import Gate
from runtime.common.requests.calls import Call, Caller
from runtime.common.requests.problems import Retry
from runtime.common.sql import batch
from runtime.common.sql.messages import Reply, Request, SandboxJob
from runtime.gateway.database import leases
from runtime.gateway.database import replica as replica_module
from runtime.gateway.database.gates import Gates
from runtime.gateway.database.replica import Replica
from runtime.gateway.database.upstream.connection import Broken, Response
from tests.common.pages.member import STRONG_READ, Member, member
from tests.common.pages.replica import Sandbox, request, rows_of
from tests.gateway.in_asyncio import in_asyncio

__all__ = ["member"]

FORWARDED = b"HTTP/1.1 200 OK\r\nX-Rqlite-Served-By: leader\r\n\r\n"


class Worker:
    """A worker's replica, with stand-ins for its rqlited and its sandboxes. It has a read lease.

    A test can replace ``on_barrier``, which runs between a barrier's commit and its response."""

    def __init__(self, member: Member, baseline: int = 0) -> None:
        self.member = member
        self.leads = True
        self.has_quorum = True
        self.on_barrier: Callable[[], object] = member.apply
        self.reports: list[str] = []
        file = str(member.files.database)
        gate = Gate("s1-1-aa", "shop", "users", 1, True, "rqlited", file, baseline=baseline)
        gates = Gates(1, 1e6, lambda _frame: None, time.monotonic)
        gates.update(gate)
        self.leases = gates.leases
        self.leases.grant(LeaseGranted(1 << 62, (gate.incarnation,)))
        self.permit = gates.enter("shop", "users")
        self.replica = Replica(gate, gates, self, lambda _, why: self.reports.append(why), self)

    async def rows(self, consistency: str, *, stand_in: bool = False) -> list[int] | None:
        """Return the numbers in the table, or None if the read has to be tried elsewhere."""
        deadline = time.monotonic() + 1e6
        call = Call(Caller("shop"), "", "query", b"", 1e6, deadline, stand_in=stand_in)
        try:
            outcome = await self.replica.read(
                call, self.permit, request("SELECT n FROM t"), consistency
            )
        except Retry:
            return None
        return [number for (number,) in rows_of(Reply("done", [outcome]))]

    # What the replica calls.

    async def send(self, _url: str, target: str, *_: object, until: float, done: Any) -> Response:
        done()
        if target == "/status":
            return Response(200, orjson.dumps({"store": {"fsm_index": self.member.applied}}))
        if "freshness" in target and not self.leads:
            return Response(503, b"stale read")
        if not self.has_quorum:
            return Response(503, b"leadership lost while committing log")
        head = b"" if self.leads else FORWARDED
        writer_state = self.member.leader.db.execute(batch.WRITER_STATE).get
        if "level=strong" in target:
            self.member.append(STRONG_READ)
            self.on_barrier()
            await asyncio.sleep(0)
        return Response(200, orjson.dumps({"results": [{"values": [writer_state]}]}), head)

    async def run(self, _tenant: object, _source: object, job: SandboxJob, *_: object) -> Reply:
        with closing(Sandbox(self.member.file)) as sandbox:
            return sandbox.run(job)

    async def read(self, _call: Call, wanted: Request, source: object, batches: int) -> Reply:
        return await self.run(None, source, SandboxJob("", [wanted], batches=batches))


@pytest.fixture(autouse=True)
def no_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leases, "WAIT_S", 0)
    monkeypatch.setattr(replica_module, "CATCH_UP_S", 0)


@pytest.mark.parametrize("consistency", ["weak", "strong"])
@in_asyncio
async def test_new_leader_applies_its_log_before_it_reads(member: Member, consistency: str) -> None:
    """Its lease only shows that nobody else leads."""
    member.receive(1)
    assert await Worker(member).rows(consistency) == [1]


@pytest.mark.parametrize(("stand_in", "later_writes"), [(False, 0), (False, 1), (True, 1)])
@in_asyncio
async def test_replica_that_has_failed_to_apply_a_write_is_reported_and_not_read(
    member: Member, stand_in: bool, later_writes: int
) -> None:
    """rqlited counts the entry as applied, and its barrier succeeds."""
    worker = Worker(member)
    worker.leads = not stand_in
    assert await worker.rows("strong", stand_in=stand_in) == []
    member.miss(1)
    for _ in range(later_writes):
        member.insert(2)
    assert await worker.rows("strong", stand_in=stand_in) is None
    assert worker.reports == [""], "a report without damage restarts rqlited, which replays its log"


@in_asyncio
async def test_replica_whose_log_cannot_be_read_is_not_read(member: Member) -> None:
    """Only a malformed log is damage. A missing one may be there at the next attempt."""
    worker = Worker(member)
    worker.on_barrier = member.files.raft_log.unlink
    assert await worker.rows("strong") is None
    assert not worker.reports
    worker.on_barrier = lambda: member.files.raft_log.write_bytes(bytes(8192))
    assert await worker.rows("strong") is None
    assert worker.reports


def disconnect() -> None:
    raise Broken("rqlited has closed the connection")


@pytest.mark.parametrize("sign", ["forwarded", "disconnected", "rejected", "new gate", "no lease"])
@in_asyncio
async def test_deposed_leader_serves_no_default_read_after_any_sign_of_a_change(
    member: Member, sign: str
) -> None:
    """The new leader may have writes that this file lacks."""
    worker = Worker(member)
    assert await worker.rows("weak") == []
    worker.leads = False
    if sign == "new gate":
        worker.replica.reopened(worker.replica.gate)
    elif sign == "no lease":
        worker.leases.end(worker.permit.incarnation)
    else:
        worker.has_quorum = sign != "rejected"
        worker.on_barrier = disconnect if sign == "disconnected" else member.apply
        assert await worker.rows("strong") is None
    assert await worker.rows("weak") is None


@in_asyncio
async def test_follower_rejects_a_default_read_without_a_barrier(member: Member) -> None:
    """rqlited would forward the barrier, and the leader would log one for each such read."""
    worker = Worker(member)
    worker.leads = False
    worker.on_barrier = partial(pytest.fail, "a barrier was sent")
    assert await worker.rows("weak") is None


@in_asyncio
async def test_barrier_that_overlaps_a_change_of_leader_does_not_restore_trust(
    member: Member,
) -> None:
    """The member may have lost and regained the leadership, and not have applied the writes of the
    leader in between."""
    worker = Worker(member)
    worker.on_barrier = worker.replica.distrust
    assert await worker.rows("weak") == []
    worker.on_barrier = member.apply
    member.receive(1)
    assert await worker.rows("weak") == [1]


@in_asyncio
async def test_strong_read_does_not_share_a_barrier_that_was_sent_before_it_arrived(
    member: Member,
) -> None:
    """Another leader may have acknowledged a write since that barrier has committed."""
    worker = Worker(member)
    later: list[asyncio.Task[object]] = []

    def depose() -> None:
        worker.on_barrier = member.apply
        worker.leads = False
        later.append(asyncio.create_task(worker.rows("strong")))

    worker.on_barrier = depose
    assert await worker.rows("strong") == []
    assert await later[0] is None


@pytest.mark.parametrize("consistency", ["strong", "none"])
@in_asyncio
async def test_follower_is_read_only_after_it_has_caught_up(
    member: Member, consistency: str
) -> None:
    """A stand-in needs its leader's batches. A stale read needs those of the baseline, or a
    restart of rqlited would take back rows that a client has seen."""
    member.receive(1)
    baseline = member.leader.writer_state.batches if consistency == "none" else 0
    worker = Worker(member, baseline)
    worker.leads = False
    worker.on_barrier = lambda: None
    assert await worker.rows(consistency, stand_in=True) is None
    assert not worker.reports
    worker.on_barrier = member.apply
    assert await worker.rows(consistency, stand_in=True) == [1]


@in_asyncio
async def test_writer_gets_the_row_of_its_batch_only_once_the_file_has_it(member: Member) -> None:
    """From an earlier row, the writer could not tell whether its batch has committed."""
    worker = Worker(member)
    worker.leads = False
    member.receive(1)
    writer_state = member.leader.writer_state
    row = await worker.replica.reached(worker.permit, writer_state, time.monotonic() + 1e6)
    assert row.batches == writer_state.batches


@in_asyncio
async def test_read_that_finds_a_damaged_page_is_tried_elsewhere(member: Member) -> None:
    worker = Worker(member)
    member.file.db.execute("UPDATE pages SET data = zeroblob(length(data)) WHERE n = 2")
    assert await worker.rows("none") is None
    assert worker.reports
