"""A node whose loop turns slowly does not make its worker late, or take it for late (F279)."""

from __future__ import annotations

import time

import psutil
import trio
import trio.testing
from structlog.testing import capture_logs

from runtime.gateway.frames import GateAck, SealedAck, SealedReplica, WorkerLeft
from runtime.gateway.node_side import process
from tests.gateway.gateway_world import gateway


async def slow_iteration(seconds: float) -> None:
    time.sleep(seconds)  # noqa: ASYNC251 (the loop is meant to stand still)
    await trio.lowlevel.checkpoint()


def until_idle(worker: psutil.Process) -> None:
    """Block the node's loop until the worker has done all that it was sent, however late the kernel
    runs it. A worker with input is runnable, and one without sleeps."""
    while worker.status() != psutil.STATUS_SLEEPING:
        time.sleep(0.001)


async def test_F279_many_frames_take_few_loop_iterations() -> None:
    async with gateway({("one", "users"): "http://127.0.0.1:1"}) as world:
        (worker,) = world.workers()
        for _ in range(200):
            world.engine.gate("one", "users", is_open=False)
        turns = 0
        while len(world.engine.of(GateAck)) < 200:
            until_idle(worker)
            await trio.lowlevel.checkpoint()
            turns += 1
        assert turns < 200


async def test_F51_a_worker_that_is_seconds_late_to_close_a_sealed_replica_is_not_killed(
    mock_clock: trio.testing.MockClock,
) -> None:
    mock_clock.rate = 1
    async with gateway() as world:
        (worker,) = world.workers()
        mock_clock.rate = 0
        worker.suspend()
        world.host.send(None, SealedReplica("one", "users", "incarnation", 1, False))
        await trio.testing.wait_all_tasks_blocked()
        mock_clock.jump(3)
        await trio.testing.wait_all_tasks_blocked()
        worker.resume()
        while not world.engine.of(SealedAck) and not world.engine.of(WorkerLeft):
            await slow_iteration(0.01)
        mock_clock.rate = 1
        assert not world.engine.of(WorkerLeft)


async def test_F279_a_worker_is_not_killed_for_an_answer_that_its_node_has_not_read(
    mock_clock: trio.testing.MockClock,
) -> None:
    mock_clock.rate = 1
    async with gateway() as world:
        (worker,) = world.workers()
        mock_clock.rate = 0
        world.host.send(None, SealedReplica("one", "users", "incarnation", 1, False))
        mock_clock.jump(process.REVOKE_S + 0.2)
        with capture_logs() as logs:
            while not world.engine.of(SealedAck) and not world.engine.of(WorkerLeft):
                until_idle(worker)
                await trio.lowlevel.checkpoint()
            await trio.testing.wait_all_tasks_blocked()
        mock_clock.rate = 1
        assert "gateway worker killed" not in [entry["event"] for entry in logs]
