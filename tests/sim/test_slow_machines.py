"""The model of slow machines has the measured costs, and the engine keeps up with it."""

from __future__ import annotations

from collections import Counter
from functools import cache

import pytest
from attrs import evolve

from protocol import effects, inputs
from protocol.limits import MILLISECOND, SECOND
from protocol.wire.messages import PreVoteRequest
from sim.checks.invariants import Checks
from sim.scenario import loader, preload, writer
from sim.scenario.play import play, settings
from sim.scenario.scenario import Expect, Scenario, Traffic
from sim.world.trace import NoTrace
from sim.world.world import World

pytestmark = pytest.mark.slow

OVERLOAD = loader.load(loader.find("overload"))


def at_capacity() -> Scenario:
    """Return the scenario of overload with half the load of its first phase in all phases."""
    creations, reads = OVERLOAD.workload[:2]
    reads = evolve(reads, every=2 * reads.every, until=240 * SECOND)
    writes = [
        evolve(clients, at=(60 + 2 * n) * SECOND, every=2 * clients.every, until=reads.until)
        for n, clients in enumerate(OVERLOAD.workload[2:5])
    ]
    expected = Expect("answered", times=-1, within=8 * SECOND), Expect("never", "wake failed")
    return evolve(OVERLOAD, workload=(creations, reads, *writes), expect=expected)


class Run:
    """Plays a scenario, and observes its pre-votes."""

    def __init__(self, scenario: Scenario) -> None:
        self.pre_votes: set[tuple[tuple[str, int], PreVoteRequest]] = set()
        """The pre-votes for databases without a leader, each with its candidate and its run."""
        self._runs: dict[tuple[str, str], int] = {}
        self.outcome = play(scenario, NoTrace(), on_step=self._observe)

    def _observe(self, _now: int, peer: str, _given: inputs.Input, output: effects.Effects) -> None:
        for action in output.actions:
            if isinstance(action, effects.Start):
                self._runs[peer, action.incarnation] = action.run
        for send in output.sends:
            message = send.message
            if isinstance(message, PreVoteRequest) and message.token and not message.leader:
                candidate = peer, self._runs[peer, message.incarnation]
                self.pre_votes.add((candidate, message))


run = cache(Run)


@pytest.mark.long
def test_every_query_succeeds_at_capacity() -> None:
    assert not run(at_capacity()).outcome.failure


@pytest.mark.parametrize("scenario", [at_capacity(), OVERLOAD], ids=["capacity", "overload"])
@pytest.mark.long
def test_pre_votes_do_not_keep_expiring(scenario: Scenario) -> None:
    rounds = Counter(candidate for candidate, _ in run(scenario).pre_votes)
    assert max(rounds.values()) <= 3


@pytest.mark.parametrize(
    ("expectation", "holds"),
    [
        ("answered: 2", True),
        ("answered: 2, after: 5s", False),
        ("answered: 2, at: 5s", False),
        ("answered: all, within: 1s", False),
        ("answered: all, within: 1s, after: 5s", True),
        ("answered: 1, database: a/d, among: 1", False),
        ("answered: 1, database: a/d, among: 2", True),
        ("seen: election started, at_most: 0", False),
        ("seen: database created, at_most: 1", True),
    ],
)
def test_options_narrow_an_expectation(expectation: str, holds: bool) -> None:
    scenario = loader.loads(
        f"title: x\nnodes: {{hibernation_timeout: 9s}}\nexpect: [{{{expectation}}}]"
    )
    slow = Traffic("a/d1", at=SECOND, writes=0, takes=2 * SECOND)
    scenario = evolve(scenario, workload=(slow, Traffic("a/d1", at=6 * SECOND)))
    assert loader.loads(writer.dumps(scenario)) == scenario
    assert play(scenario).held == holds


def idle_world() -> World:
    """Return the machines of the scenario of overload after 10 s, with one hibernating database."""
    machines = evolve(
        OVERLOAD.machines, hibernation_timeout=10 * SECOND, health_interval=60 * SECOND
    )
    world = World(1, {name: settings(machines, name) for name in machines.names}, Checks())
    preload.put(world, [*world.machines.values()], 1)
    world.start()
    world.schedule.run(10 * SECOND)
    return world


def test_wake_and_hibernation_take_the_measured_cpu_time() -> None:
    world = idle_world()
    machine = world.machines["n1"]
    cpu = machine.host.cpu
    assert cpu is not None

    def cpu_ms_until(second: int) -> float:
        before = cpu.used()
        world.schedule.run(second * SECOND)
        return (cpu.used() - before) / MILLISECOND

    client = world.client(machine, "old", "d0")
    client.send(writes=True)
    wake = cpu_ms_until(13)
    cpu_ms_until(20)
    hibernation = cpu_ms_until(30)
    assert machine.state_of_name(client.internal) == "hibernating"
    assert (wake, hibernation) == pytest.approx((1005, 331), rel=0.2)
