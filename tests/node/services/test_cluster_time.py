"""The agreement on the time, among nodes in one process whose clocks and network are simulated.
``tests/cluster/test_clocks.py`` shifts the clocks of real nodes."""

from __future__ import annotations

import random
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from protocol.inputs import Input, PeerConnected
from protocol.node import Config, Node
from runtime.common.machine.clock import Clock
from runtime.node.network.rpc import Handler, PeerUnreachable
from runtime.node.services import cluster_time
from runtime.node.services.cluster_time import AWAITED_S, INTERVAL_S, ClusterTime

MONTH = 30 * 86400
DELAY_S = 0.02
"""The longest time that a message takes."""
SETTLED_S = 2 * INTERVAL_S


def true_ns() -> int:
    return 1_800_000_000 * 10**9 + round(trio.current_time() * 1e9)


class Machine:
    """A node's clocks, and its end of the network. ``offset``: seconds that its clock is ahead."""

    def __init__(self, peer: str, machines: dict[str, Machine], tasks: trio.Nursery) -> None:
        self.peer = peer
        self.offset = 0.0
        self.reachable = True
        self.errors_at_inputs: list[float] = []
        self._machines = machines
        self._tasks = tasks
        self._chance = random.Random(peer)
        self._process = trio.CancelScope()

    def boot(self, *, joining: bool = False) -> None:
        self._process.cancel()
        self._process = trio.CancelScope()
        booted = true_ns()
        self.clock = Clock(lambda: true_ns() + round(self.offset * 1e9), lambda: true_ns() - booted)
        state = Node(Config(peer=self.peer, host="localhost", known=(self.peer,))).state
        state.process = "booted"
        state.syncing = joining
        state.known = (self.peer,) if joining else tuple(self._machines)
        network: Any = self
        self.time = ClusterTime(self.clock, state, network, self._deliver, lambda _: None)
        self._tasks.start_soon(self._run, self._process, self.time)

    async def _run(self, process: trio.CancelScope, service: ClusterTime) -> None:
        with process:
            await service.run()

    def _deliver(self, _message: Input) -> bool:
        self.errors_at_inputs.append(self.error)
        return True

    @property
    def error(self) -> float:
        return (self.clock.now_ns() - true_ns()) / 1e9

    def problems(self) -> list[str]:
        return [finding.summary for finding in self.time.problems()]

    def connected(self) -> frozenset[str]:
        others = {peer for peer, machine in self._machines.items() if machine.reachable}
        return frozenset(others - {self.peer} if self.reachable else ())

    def serve(self, _kind: str, handler: Handler) -> None:
        self.handler = handler

    async def request(self, peer: str, _kind: str, payload: bytes, _within: float) -> bytes:
        await trio.sleep(self._chance.uniform(0, DELAY_S))
        if peer not in self.connected():
            raise PeerUnreachable(peer)
        response = await self._machines[peer].handler(self.peer, payload)
        await trio.sleep(self._chance.uniform(0, DELAY_S))
        return response


@asynccontextmanager
async def started(*offsets: float) -> AsyncGenerator[list[Machine]]:
    machines: dict[str, Machine] = {}
    async with trio.open_nursery() as tasks:
        for peer, offset in zip("abcde", offsets, strict=False):
            machines[peer] = Machine(peer, machines, tasks)
            machines[peer].offset = offset
        for machine in machines.values():
            machine.boot()
        await trio.sleep(SETTLED_S)
        yield [*machines.values()]
        tasks.cancel_scope.cancel()


async def test_nodes_with_right_clocks_have_exactly_their_time(
    autojump_clock: MockClock,
) -> None:
    async with started(0, 0, 0) as machines:
        for machine in machines:
            assert (machine.clock.earliest_ns(), machine.problems()) == (true_ns(), [])


@pytest.mark.slow
@pytest.mark.parametrize("size", [2, 3, 4, 5])
async def test_one_wrong_clock_moves_no_time_whichever_nodes_respond(
    autojump_clock: MockClock, size: int
) -> None:
    chance = random.Random(size)
    async with started(*[0] * size) as machines:
        for _ in range(20):
            wrong = chance.choice(machines)
            wrong.offset = chance.choice([-1, 1]) * chance.choice([0.3, 5, MONTH])
            for machine in machines:
                machine.reachable = chance.random() < 0.7
            await trio.sleep(chance.uniform(0, SETTLED_S))
            assert [machine.error for machine in machines] == [0] * size
            wrong.offset = 0
            await trio.sleep(2 * DELAY_S)


async def test_a_cluster_that_starts_with_wrong_clocks_takes_the_median_and_names_them(
    autojump_clock: MockClock,
) -> None:
    async with started(MONTH, 0, -90) as machines:
        assert all(abs(machine.error) <= DELAY_S for machine in machines)
        assert [machine.problems() for machine in machines] == [
            ["The clock of a is 30 days ahead of the cluster's time"],
            [],
            ["The clock of c is 90.0 s behind the cluster's time"],
        ]


@pytest.mark.parametrize("size", [1, 2, 3])
async def test_the_cluster_follows_when_all_clocks_jump(
    autojump_clock: MockClock, size: int
) -> None:
    async with started(*[0] * size) as machines:
        for offset in (MONTH, -MONTH):
            for machine in machines:
                machine.offset = offset
            await trio.sleep(1)
            assert [machine.error for machine in machines] == [offset] * size


async def test_a_starting_node_has_the_time_of_its_only_peer_before_its_messages(
    autojump_clock: MockClock,
) -> None:
    async with started(0, 0, 0) as (a, b, c):
        c.reachable = False
        a.offset = -MONTH
        a.boot()
        assert a.time.offer(PeerConnected(0, b.peer))
        await trio.sleep(1)
        assert a.errors_at_inputs == [pytest.approx(0, abs=DELAY_S)]


@pytest.mark.parametrize("joining", [False, True])
async def test_nothing_expires_on_a_node_that_starts_cut_off(
    autojump_clock: MockClock, joining: bool
) -> None:
    async with started(0, 0, 0) as (a, _, _):
        a.reachable = False
        a.offset = MONTH
        a.boot(joining=joining)
        await trio.sleep(AWAITED_S + 1)
        assert (a.clock.earliest_ns(), a.clock.estimate.awaited) == (0, False)
        a.reachable = True
        await trio.sleep(1)
        assert abs(a.clock.earliest_ns() - true_ns()) <= DELAY_S * 1e9


async def test_two_clocks_that_never_agreed_expire_nothing_and_hold_no_message(
    autojump_clock: MockClock,
) -> None:
    async with started(-MONTH, 0) as (a, b):
        assert a.clock.earliest_ns() == b.clock.earliest_ns() == 0
        assert a.clock.latest_ns() >= true_ns()
        assert b.problems() == ["The clock of a is 30 days behind that of b"]
        assert b.time.offer(PeerConnected(0, a.peer))
        assert b.errors_at_inputs == [0]


ABLATIONS = {
    "a majority bounds the time": (
        (cluster_time, "majority", lambda _nodes: 1),
        lambda clock: test_one_wrong_clock_moves_no_time_whichever_nodes_respond(clock, 3),
    ),
    "messages wait for the time": (
        (ClusterTime, "offer", lambda self, message: self._deliver(message)),
        test_a_starting_node_has_the_time_of_its_only_peer_before_its_messages,
    ),
    "nothing expires without an agreement": (
        (Clock, "earliest_ns", Clock.now_ns),
        lambda clock: test_nothing_expires_on_a_node_that_starts_cut_off(clock, joining=False),
    ),
}


@pytest.mark.parametrize(("patch", "test"), ABLATIONS.values(), ids=ABLATIONS)
async def test_a_test_fails_without_the_rule(
    autojump_clock: MockClock,
    monkeypatch: pytest.MonkeyPatch,
    patch: Any,
    test: Callable[[MockClock], Awaitable[None]],
) -> None:
    monkeypatch.setattr(*patch)
    with pytest.raises(ExceptionGroup) as failure:
        await test(autojump_clock)
    assert failure.group_contains(AssertionError)
