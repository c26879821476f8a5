"""A saturated worker is shared fairly, and rejects what it cannot serve."""

from __future__ import annotations

import asyncio
import itertools
import socket
import time
from collections.abc import Coroutine
from functools import partial
from pathlib import Path
from typing import Any, cast

import pytest
import trio
import uvloop

from protocol.limits import BURST, SECOND
from protocol.workers import Used
from runtime.common.machine.saturation import CpuSaturation
from runtime.common.requests.calls import Call, Caller
from runtime.common.requests.problems import ApiError
from runtime.gateway.callers import scheduler as module
from runtime.gateway.callers.scheduler import (
    ANONYMOUS,
    PER_ITERATION,
    Scheduler,
    Work,
)
from tests.gateway.gateway_world import gateway, kind_of, post, rqliteds
from tests.gateway.pair_world import certificate, pair

pytestmark = pytest.mark.slow


BURST_S = BURST / SECOND
LONG = 1e6
"""Seconds that no leap reaches."""


class Clock(asyncio.SelectorEventLoop):
    """An event loop whose time is ``now``."""

    now = 1000.0

    def time(self) -> float:
        return self.now


def play(story: Coroutine[Any, Any, None]) -> None:
    with asyncio.Runner(loop_factory=Clock) as runner:
        runner.run(story)


async def leap(seconds: float) -> None:
    elapse(seconds)
    for _ in range(10):
        await asyncio.sleep(0)


def elapse(seconds: float) -> None:
    """Let time pass within one loop iteration."""
    cast("Clock", asyncio.get_running_loop()).now += seconds


def new_scheduler(*, cpu_short: bool = True, cpu_share: float = 1.0) -> Scheduler:
    """``cpu_share``: the part of a core that the worker gets."""
    clock = asyncio.get_running_loop().time
    return Scheduler(lambda: cpu_short, clock, lambda: cpu_share * clock())


def held_up(scheduler: Scheduler, app: str, count: int = 100) -> list[asyncio.Future[None]]:
    """Admit ``count`` requests, and return the futures of those that have to wait."""
    return [waiter for _ in range(count) if (waiter := scheduler.admit((app, ""))) is not None]


def flooded(scheduler: Scheduler, app: str, count: int = 100) -> list[asyncio.Future[None]]:
    """Saturate the worker, and return ``count`` requests that wait."""
    scheduler.admit((app, ""))
    elapse(2 * module.SATURATED_S)
    return held_up(scheduler, app, count + PER_ITERATION)


async def drain(waiters: list[asyncio.Future[None]], iteration_s: float) -> int:
    """Run loop iterations of this length until no request waits. Returns how many were served."""
    while not waiters[-1].done():
        elapse(iteration_s)
        await asyncio.sleep(0)
    errors = [waiter.exception() for waiter in waiters]
    assert all(isinstance(error, ApiError) and error.type == "busy" for error in errors if error)
    return errors.count(None)


async def work(
    scheduler: Scheduler, app: str, kind: Work, takes: float = 0, within: float = LONG
) -> None:
    deadline = asyncio.get_running_loop().time() + within
    async with scheduler.heavy(Call(Caller(app), "id", "query", b"", within, deadline), kind):
        await leap(takes)


def test_a_worker_that_keeps_up_delays_no_application() -> None:
    async def story() -> None:
        scheduler = new_scheduler()
        for _ in range(20):
            for app in ("one", "two", ANONYMOUS):
                assert not held_up(scheduler, app)
                elapse(module.SATURATED_S / 4)
            await asyncio.sleep(0)

    play(story())


def test_a_long_iteration_of_uvloop_saturates_the_worker() -> None:
    async def story() -> None:
        scheduler = Scheduler(lambda: False)
        scheduler.admit(("one", ""))
        time.sleep(2 * module.SATURATED_S)  # noqa: ASYNC251
        waiters = held_up(scheduler, "one", 20)
        assert len(waiters) == 20 - PER_ITERATION
        await asyncio.gather(*waiters)

    uvloop.run(story())


@pytest.mark.parametrize("flooder", ["bad", ANONYMOUS])
def test_flood_is_queued_in_order_and_other_applications_overtake_it(flooder: str) -> None:
    async def story() -> None:
        scheduler = new_scheduler()
        flood = flooded(scheduler, flooder)
        assert len(flood) == 100
        flood.pop(0).cancel()
        for iteration in range(1, 100 // PER_ITERATION + 1):
            elapse(2 * module.SATURATED_S)
            assert not held_up(scheduler, "good", PER_ITERATION)
            await asyncio.sleep(0)
            begun = [waiter for waiter in flood if waiter.done()]
            assert begun == flood[: iteration * PER_ITERATION]
        await asyncio.sleep(0)
        assert not held_up(scheduler, flooder)

    play(story())


def test_a_lone_application_never_waits_for_anonymous_clients() -> None:
    async def story() -> None:
        scheduler = new_scheduler()
        scheduler.admit(("gone", ""))
        await leap(module.ALONE_AFTER_S + 1)
        flood = flooded(scheduler, ANONYMOUS)
        await asyncio.sleep(0)
        assert not held_up(scheduler, "only")
        assert not flood[-1].done()
        for _ in range(3):
            await work(scheduler, "only", "file", takes=10, within=0)

    play(story())


def test_burst_is_served_and_only_a_standing_queue_rejects_requests() -> None:
    async def story() -> None:
        scheduler = new_scheduler()
        iterations = 200
        iteration_s = BURST_S / iterations
        burst = (iterations - 1) * PER_ITERATION
        assert await drain(flooded(scheduler, "one", burst), iteration_s) == burst
        await leap(1)
        flood = flooded(scheduler, "one", burst + 100)
        flood.pop().cancel()
        assert burst <= await drain(flood, iteration_s) < len(flood)

    play(story())


@pytest.mark.parametrize("cpu_share", [1.0, 0.25])
def test_rejections_leave_the_worker_time_to_serve(cpu_share: float) -> None:
    async def story() -> None:
        iteration_s = 0.25 / module.REJECTIONS / cpu_share
        in_time = round(BURST_S / iteration_s) * PER_ITERATION
        late = 100 * (4 * PER_ITERATION + 1)  # Every fourth iteration may reject one.
        flood = flooded(new_scheduler(cpu_share=cpu_share), "one", in_time + late)
        assert len(flood) - await drain(flood, iteration_s) == pytest.approx(100, abs=2)

    play(story())


def test_worker_that_was_suspended_rejects_no_waiting_request() -> None:
    async def story() -> None:
        scheduler = new_scheduler()
        waiters = flooded(scheduler, "one")
        elapse(60)
        assert await drain(waiters, module.SATURATED_S) == len(waiters)

    play(story())


def test_quiet_database_passes_the_queue_of_a_busy_one_in_its_application() -> None:
    async def story() -> None:
        scheduler = new_scheduler()
        flood = flooded(scheduler, "one", 10_000)
        await drain(flood[:2_000], module.ITERATION_S)  # The queue is standing, and rejects.
        quiet = scheduler.admit(("one", "quiet"))
        assert quiet is not None
        await asyncio.sleep(0)
        assert quiet.result() is None
        assert not flood[-1].done()
        await drain(flood, 0)

    play(story())


def test_requests_in_a_transaction_pass_the_queue_and_are_never_rejected() -> None:
    async def story() -> None:
        scheduler = new_scheduler()
        flood = flooded(scheduler, "one", 5000)
        admitted = [scheduler.admit(("one", ""), in_transaction=True) for _ in range(1000)]
        commits = [waiter for waiter in admitted if waiter is not None]
        assert await drain(commits, module.ITERATION_S) == 1000
        assert 0 < await drain(flood, 0) < 5000

    play(story())


def test_heavy_work_is_throttled_only_for_its_own_application() -> None:
    async def story() -> None:
        scheduler = new_scheduler()
        scheduler.admit(("good", ""))
        scheduler.admit(("bad", ""))
        for _ in range(2):
            await work(scheduler, "bad", "file", takes=module.BURST_S)
        hasty, patient, *others = [
            asyncio.create_task(job)
            for job in (
                work(scheduler, "bad", "file", within=1),
                work(scheduler, "bad", "file"),
                work(scheduler, "good", "file"),
            )
        ]
        await asyncio.gather(*others)
        await leap(2)
        with pytest.raises(ApiError, match="too many files"):
            await hasty
        assert not patient.done()
        await leap(module.BURST_S / module.HEAVY)
        await patient

    play(story())


def test_large_requests_that_come_together_take_one_loop_iteration_each() -> None:
    order: list[str] = []

    async def story() -> None:
        scheduler = Scheduler(lambda: False)

        async def step(app: str, size: int) -> None:
            await scheduler.yield_if_large((app, ""), bytes(size))
            order.append(app)
            time.sleep(2 * module.STEPS_S if size > module.SMALL else 0)  # noqa: ASYNC251

        flood = [asyncio.create_task(step("bad", module.SMALL + 1)) for _ in range(10)]
        await asyncio.gather(step("bad", 1), step("good", module.SMALL + 1))
        assert order[:3] == ["bad", "bad", "good"]
        flood.pop(5).cancel()
        await asyncio.gather(*flood)

    asyncio.run(story())
    assert order.count("bad") == 10


async def test_requests_that_never_end_leave_room_for_another_application() -> None:
    async with gateway(client_connections=16) as world, world.client("two") as other:
        host, port = world.host.url.removeprefix("http://").split(":")
        head = f"Authorization: Bearer {world.keys['one']}\r\nContent-Length: 9"
        streams = [await trio.open_tcp_stream(host, int(port)) for _ in range(12)]
        for stream in streams:
            await stream.send_all(f"POST /v1/database/query HTTP/1.1\r\n{head}\r\n\r\n".encode())
        assert (await other.get("/v1/database/list")).status_code == 200
        async with world.client("one") as same:
            while (refused := await same.get("/v1/database/list")).status_code == 200:
                pass
            assert (kind_of(refused), refused.headers["Retry-After"]) == ("busy", "1")
            assert (await other.get("/v1/database/list")).status_code == 200
            for stream in streams:
                await stream.aclose()
            while (await same.get("/v1/database/list")).status_code != 200:
                pass


def test_heavy_work_is_not_throttled_while_the_cpu_has_idle_time() -> None:
    async def story() -> None:
        scheduler = new_scheduler(cpu_short=False)
        for _ in range(5):
            scheduler.admit(("other", ""))
            await work(scheduler, "heavy", "file", takes=1, within=0)

    play(story())


def test_cpu_counts_as_saturated_while_it_has_no_idle_time_and_shortly_after() -> None:
    spare = CpuSaturation(itertools.count().__next__, iter([0, 1, 1, 2, 3]).__next__)
    assert [spare.saturated() for _ in range(5)] == [False, False, True, True, False]


async def test_forwarded_query_does_not_wait_behind_those_of_another_application(
    tmp_path: Path,
) -> None:
    certificates = [certificate(tmp_path, name) for name in "abc"]
    with rqliteds(tmp_path, "two") as running, socket.create_server(("127.0.0.1", 0)) as deaf:
        await running["two"].ready()
        url = f"http://127.0.0.1:{deaf.getsockname()[1]}"
        async with (
            pair(certificates, url) as both,
            both.outside.client() as bad,
            both.outside.client("two") as good,
            trio.open_nursery() as nursery,
        ):
            member = both.member.engine
            member.urls["two", "users"] = running["two"].url
            both.outside.engine.hops["two", "users"] = [(both.member.hop,)]
            for _ in range(24):
                nursery.start_soon(partial(post, bad, "query", sql="SELECT 1"))
            await member.until(lambda: any(used.in_flight >= 24 for used in member.of(Used)))
            assert (await post(good, "query", sql="SELECT 1")).status_code == 200
            assert len(nursery.child_tasks) == 24
            nursery.cancel_scope.cancel()


async def test_timed_out_writes_leave_room_for_another_application(
    tmp_path: Path,
) -> None:
    with rqliteds(tmp_path, "two") as running, socket.create_server(("127.0.0.1", 0)) as deaf:
        await running["two"].ready()
        urls = {
            ("one", "users"): f"http://127.0.0.1:{deaf.getsockname()[1]}",
            ("two", "users"): running["two"].url,
        }
        async with (
            gateway(urls, in_flight=4, query_timeout_s=1.0) as world,
            world.client() as bad,
            world.client("two") as good,
        ):
            for _ in range(4):
                assert kind_of(await post(bad, "exec", sql="CREATE TABLE t (a)")) != "busy"
            while (answer := await post(good, "query", sql="SELECT 1")).status_code == 504:
                pass
            assert answer.status_code == 200


async def test_request_with_too_many_query_parameters_is_rejected() -> None:
    async with gateway() as world, world.client() as client:
        assert "query parameters" in (await client.get("/healthz?" + 1000 * "a&")).text
