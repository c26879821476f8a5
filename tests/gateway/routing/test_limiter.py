"""A worker serves few databases at a time while its node lags, and any number otherwise."""

from __future__ import annotations

import asyncio
import socket
from itertools import pairwise
from pathlib import Path
from unittest.mock import patch

import pytest

from protocol.limits import BURST, SECOND
from protocol.workers import Backlog, LeaseGranted, ReadSealed
from runtime.common.channel.frames import Gate, RqlitedInUse
from runtime.common.channel.worker_config import WorkerConfig
from runtime.common.machine import clock, cores
from runtime.common.requests.calls import Call, Caller
from runtime.common.requests.problems import ApiError
from runtime.common.sql.messages import Request, Statement
from runtime.gateway.database.leases import WAIT_S, Leases
from runtime.gateway.log import Log
from runtime.gateway.main import Components
from runtime.gateway.pool.storage import Storage
from runtime.gateway.routing.known_sets import KnownSets
from runtime.gateway.routing.limiter import (
    BACKLOG_WAIT_S,
    HALVING_LAG,
    POLL_S,
    SEALED_READS_PER_CORE,
    STANDING_WAIT_S,
    WRITES_PER_CORE,
    Limiter,
)
from tests.gateway.routing.slow_node import SlowNode

BURST_S = BURST / SECOND
PROMPT_S = 0.0002
LAGGING_S = 0.02
TIMEOUT_S = 30
SLOTS = 2


class Worker:
    """A limiter for one core, and the requests that are planned for it."""

    def __init__(self, round_trip_s: float, *, yields: bool = False) -> None:
        self.node = SlowNode(round_trip_s)
        with patch.object(cores, "usable", lambda: 1):
            self.limiter = Limiter(self.node.lag, self._report, SLOTS, yields=yields)
        self.tasks: list[asyncio.Task[float | str]] = []
        self.backlogs: list[float] = []
        """The times at which the limiter has reported a backlog."""

    def _report(self, _frame: Backlog) -> None:
        self.backlogs.append(self.node.now)

    def request(
        self, name: str, at: float = 0, takes: float = 0.1, app: str = "shop"
    ) -> asyncio.Task[float | str]:
        """Plan a request. Its result is the time that it has waited, or the type of its error."""

        async def run() -> float | str:
            await asyncio.sleep(at)
            call = Call(Caller(app), "", "", b"", TIMEOUT_S, at + TIMEOUT_S)
            try:
                slot = await self.limiter.acquire(call, name)
            except ApiError as problem:
                return problem.type
            waited = self.node.now - at
            await asyncio.sleep(takes)
            self.limiter.release(slot)
            return waited

        self.tasks.append(self.node.create_task(run()))
        return self.tasks[-1]

    def run(self) -> None:
        self.node.run(asyncio.wait(self.tasks))


def test_slots_of_long_statements_expire_on_a_node_without_lag() -> None:
    worker = Worker(PROMPT_S)
    for number in range(20):
        worker.request(f"long{number}", takes=10)
    quiet = worker.request("quiet", at=0.3)
    worker.run()
    assert quiet.result() < 0.001


def test_burst_on_a_node_that_lags_is_served_completely_a_few_databases_at_a_time() -> None:
    worker = Worker(LAGGING_S)
    burst = [worker.request(f"d{number}") for number in range(80)]
    worker.run()
    waits = sorted(request.result() for request in burst)
    assert waits[-1] > BURST_S + STANDING_WAIT_S
    gaps = [later - wait for wait, later in zip(waits, waits[SLOTS:], strict=False)]
    assert min(gaps) >= 0.1
    assert gaps[-1] > 0.25, "a slot cools down after its request"


@pytest.mark.parametrize(("yields", "together"), [(False, SLOTS), (True, 1)])
def test_work_that_yields_gets_fewer_slots_on_a_very_slow_node(yields: bool, together: int) -> None:
    worker = Worker(2 * HALVING_LAG / SECOND, yields=yields)
    burst = [worker.request(f"d{number}") for number in range(8)]
    worker.run()
    waits = sorted(request.result() for request in burst)
    assert sum(wait > waits[-1] - 1 for wait in waits) == together


def test_requests_of_one_database_share_a_slot() -> None:
    worker = Worker(LAGGING_S)
    for number in range(10):
        worker.request(f"d{number}")
    together = [worker.request("busy", at=0.01) for _ in range(100)]
    worker.run()
    assert len({request.result() for request in together}) == 1


def test_overload_is_rejected_early_spares_other_applications_and_ends_with_its_load() -> None:
    worker = Worker(LAGGING_S)
    flood = [worker.request(f"d{number}", at=number / 30) for number in range(30 * 30)]
    other = worker.request("d0", at=25, app="other")
    afterwards = worker.request("d0", at=31 + STANDING_WAIT_S)
    worker.run()
    served = [request.result() for request in flood[-300:] if request.result() != "busy"]
    assert 50 < len(served) < 100
    assert max(served) < STANDING_WAIT_S + 0.05
    assert other.result() < 0.7
    assert afterwards.result() < 0.001


def test_standing_queue_of_one_application_does_not_shorten_the_wait_of_another() -> None:
    worker = Worker(LAGGING_S)
    flood = [worker.request(f"d{number}") for number in range(200)]
    late = worker.request("late", at=BURST_S + 0.1)
    burst = [worker.request(f"d{number}", at=BURST_S + 0.1, app="other") for number in range(20)]
    worker.run()
    assert flood[-1].result() == late.result() == "busy"
    waits = [request.result() for request in burst]
    assert "busy" not in waits
    assert max(waits) > STANDING_WAIT_S


def test_queue_stays_standing_after_the_requests_of_its_first_seconds_have_left() -> None:
    worker = Worker(LAGGING_S)
    first = [worker.request(f"first{number}") for number in range(80)]
    for number in range(80):
        worker.request(f"second{number}", at=BURST_S + 0.1)
    for request in first:
        worker.node.call_later(BURST_S + 0.2, request.cancel)
    third = [worker.request(f"third{number}", at=BURST_S + 0.3) for number in range(10)]
    worker.run()
    assert third[-1].result() == "busy"


def test_cancelled_request_does_not_block_the_queue() -> None:
    worker = Worker(LAGGING_S)
    *earlier, last = (worker.request(f"d{number}", at=number / 1e6) for number in range(50))
    for request in earlier[SLOTS:]:
        worker.node.call_later(0.01, request.cancel)
    worker.run()
    assert last.result() < 0.3


def test_backlog_is_reported_for_as_long_as_requests_wait_long() -> None:
    worker = Worker(LAGGING_S)
    *_, last = (worker.request(f"d{number}") for number in range(10 * SLOTS))
    worker.run()

    times = [0, *worker.backlogs]
    gaps = [later - earlier for earlier, later in pairwise(times)]
    assert BACKLOG_WAIT_S <= min(gaps) <= max(gaps) <= BACKLOG_WAIT_S + POLL_S
    assert 0 <= last.result() - times[-1] <= BACKLOG_WAIT_S + POLL_S


def test_queue_of_short_waits_is_no_backlog() -> None:
    """The queue is never empty for long, but no request waits for ``BACKLOG_WAIT_S``."""
    worker = Worker(PROMPT_S)
    requests = [worker.request(f"d{number}", at=number // 10 / 10) for number in range(100)]
    worker.run()

    assert max(request.result() for request in requests) > 2 * POLL_S
    assert not worker.backlogs


def test_read_waits_longer_for_the_lease_of_a_node_that_lags() -> None:
    async def story(node: SlowNode, *, is_granted: bool) -> None:
        leases = Leases(lambda _frame: None, node.time, node.lag)
        node.call_later(2 * WAIT_S, leases.grant, LeaseGranted(SECOND, ("d",)))
        assert await leases.wait("d", 0) == is_granted

    for node, is_granted in ((SlowNode(PROMPT_S), False), (SlowNode(0.1), True)):
        node.run(story(node, is_granted=is_granted))


@pytest.mark.parametrize(
    ("sql", "consistency", "awake", "begun"),
    [
        ("DELETE FROM t", "weak", True, WRITES_PER_CORE),
        ("SELECT 1", "strong", True, WRITES_PER_CORE),
        ("SELECT 1", "weak", False, SEALED_READS_PER_CORE),
        ("SELECT 1", "weak", True, 10),
    ],
    ids=["write", "strong read", "sealed read", "default read"],
)
def test_only_default_reads_of_awake_databases_need_no_slot(
    tmp_path: Path, sql: str, consistency: str, awake: bool, begun: int
) -> None:
    """Ten databases get a request each, and neither the node nor an rqlited responds."""
    silent = socket.create_server(("127.0.0.1", 0))
    url = f"http://127.0.0.1:{silent.getsockname()[1]}"
    frames: list[object] = []

    async def story() -> None:
        parts = Components(
            WorkerConfig({}, cold_reads=True), frames.append, Log("info", 0), Storage(), KnownSets()
        )
        requests = []
        for name in "abcdefghij":
            file = str(tmp_path / name / "replica" / "rqlite" / "db.sqlite")
            parts.gates.update(Gate(name, "shop", name, 1, awake, url, file))
            call = Call(Caller("shop"), "", "", b"", TIMEOUT_S, TIMEOUT_S)
            request = Request(
                [Statement(sql, sql.split(maxsplit=1)[0].lower())],
                database=name,
                wake=None,
                consistency=consistency,
            )
            requests.append(asyncio.create_task(parts.gateway._sql.executor.serve(call, request)))
        await asyncio.sleep(0.01)
        assert sum(isinstance(frame, ReadSealed | RqlitedInUse) for frame in frames) == begun
        await asyncio.sleep(2 * BACKLOG_WAIT_S)
        assert (Backlog(0) in frames) == (begun < len(requests))
        parts.router.leave()

    node = SlowNode(0)
    with (
        silent,
        patch.object(cores, "usable", lambda: 1),
        patch.object(clock, "monotonic", node.time),
    ):
        node.run(story())
