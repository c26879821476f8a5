"""A node with a slow event loop neither delays its worker nor mistakes it for unresponsive."""

from __future__ import annotations

import time

import pytest
import trio

from protocol.workers import GateAck, SealedAck, WorkerLeft
from runtime.common.channel.frames import SealedReplica
from runtime.node.workers import process
from tests.gateway.gateway_world import gateway


async def slow_iteration(seconds: float) -> None:
    time.sleep(seconds)  # noqa: ASYNC251 (the loop is meant to stand still)
    await trio.lowlevel.checkpoint()


@pytest.mark.slow
async def test_node_reads_many_frames_in_few_loop_iterations() -> None:
    async with gateway({("one", "users"): "http://127.0.0.1:1"}) as world:
        for _ in range(200):
            world.engine.gate("one", "users", is_open=False)
        turns = 0
        while len(world.engine.of(GateAck)) < 200:
            await slow_iteration(0.05)
            turns += 1
        assert turns < 200


@pytest.mark.slow
async def test_a_worker_that_is_seconds_late_to_close_a_sealed_replica_is_not_killed() -> None:
    async with gateway() as world:
        (worker,) = world.workers()
        worker.suspend()
        world.host.send(None, SealedReplica("one", "users", "incarnation", 1, False))
        await trio.sleep(2.1)
        worker.resume()
        while not world.engine.of(SealedAck) and not world.engine.of(WorkerLeft):
            await slow_iteration(0.05)
        assert not world.engine.of(WorkerLeft)


@pytest.mark.slow
async def test_worker_is_not_killed_while_its_acknowledgement_waits_unread_at_the_node(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(process, "REVOKE_S", 1.0)
    async with gateway() as world:
        world.host.send(None, SealedReplica("one", "users", "incarnation", 1, False))
        await slow_iteration(process.REVOKE_S + 0.2)
        while not world.engine.of(SealedAck) and not world.engine.of(WorkerLeft):
            await slow_iteration(0.5)
        await trio.sleep(process.KILL_MARGIN_S)
        assert not world.engine.of(WorkerLeft)
