"""A generation has at most one successor (H4), and a majority of its members can build it (H6).

Hypothesis chooses what operators request, and the faults around that. Faults of single messages
would hardly ever let two coordinators meet, because each request is repeated until it arrives. So a
fault lasts for a period, and begins at a chosen stage of the protocol.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

import pytest
from attrs import frozen
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from protocol import effects as fx
from protocol import inputs as ip
from protocol.limits import MILLISECOND, SECOND
from protocol.reconfigure import coordinator, member, successor
from protocol.wire import messages as ms
from protocol.wire.records import Generation, Origin, Position, Record
from tests.ablations.reconfiguration import any_member
from tests.ablations.switches import always, never, nothing, replaced, write_nothing
from tests.protocol.setups import record
from tests.protocol.several import Machine, Several

pytestmark = pytest.mark.slow

MEMBERS = ("p1", "p2", "p3")
SPARE = "p4"
NODES = (*MEMBERS, SPARE)
STAGES = (ms.AcceptRequest, ms.FenceRequest, ms.AcceptResponse, ms.FenceResponse, ms.PromiseRequest)
TAKEOVER = 4 * SECOND
"""By then a member has taken over from a coordinator that is cut off, and that has not given up."""


@frozen
class Period:
    """What operators request at the beginning of a period, and what goes wrong during it."""

    restores: list[str]
    """Each of these nodes gets the order for a restore, each to another position."""
    decommissions: tuple[str, ...]
    restarts: tuple[str, ...]
    restarts_after: type | None
    """Each node crashes and restarts right after it has sent its first message of this kind."""
    without_origin: tuple[str, ...]
    """These nodes fail to fetch any origin."""
    stalls: dict[tuple[str, str], type]
    """Each of these links passes messages until the first one of this kind. It holds that one and
    all later ones back until the next period."""
    duration: int


@frozen
class Schedule:
    first: Period
    later: list[Period]
    awake: bool
    hides_successor: bool
    """Whether a node that knows a later generation cannot reach those that do not. They then have
    only the rules of Paxos to keep them from choosing another successor."""
    loss: float
    """The share of the messages that are lost. As many again are duplicated."""
    seed: int
    """This decides the latency, loss and duplication of each message."""


def link(one: str, other: str) -> tuple[str, str]:
    return min(one, other), max(one, other)


def rarely(*peers: tuple[str, ...]) -> st.SearchStrategy[tuple[str, ...]]:
    """Return a strategy that chooses one of these groups in a quarter of the cases, or else none."""
    none = [()] * (3 * len(peers))
    return st.sampled_from([*none, *peers])


@st.composite
def stalls(draw: st.DrawFn) -> dict[tuple[str, str], type]:
    """Stall the links of one member, mostly of the one that coordinates first. They mostly stall
    when it has chosen a successor, because a rival can then choose another."""
    peer = draw(st.sampled_from(["p1", "p1", "p1", "p2", "p3"]))
    stage = draw(st.just(ms.AcceptRequest) | st.sampled_from(STAGES))
    others = [other for other in NODES if other != peer]
    spared = draw(st.just(None) | st.sampled_from(others))
    return {link(peer, other): stage for other in others if other != spared}


def periods(*, restores: Any, moves: Any, stalled: Any) -> st.SearchStrategy[Period]:
    return st.builds(
        Period,
        restores=restores,
        decommissions=moves,
        restarts=rarely(*ONE_MEMBER, MEMBERS),
        restarts_after=st.sampled_from([None, ms.AcceptResponse])
        | st.sampled_from([None, *STAGES]),
        without_origin=rarely((SPARE,), ("p2", "p3"), ("p3", SPARE)),
        stalls=stalled,
        duration=st.sampled_from([TAKEOVER, TAKEOVER, SECOND // 2]),
    )


ONE_MEMBER = [(peer,) for peer in MEMBERS]
RESTORES = st.lists(st.sampled_from(NODES), min_size=1, max_size=2)
WITH_RESTORE = periods(restores=RESTORES, moves=rarely(*ONE_MEMBER), stalled=stalls())
WITH_MOVE = periods(restores=st.just([]), moves=st.sampled_from(ONE_MEMBER), stalled=stalls())
WITHOUT_ORDER = periods(restores=st.just([]), moves=st.just(()), stalled=st.just({}) | stalls())
SCHEDULES = st.builds(
    Schedule,
    first=WITH_RESTORE | WITH_MOVE,
    later=st.lists(WITHOUT_ORDER | WITH_RESTORE, min_size=1, max_size=3),
    awake=st.booleans(),
    hides_successor=st.sampled_from([True, True, True, False]),
    loss=st.sampled_from([0, 0.05, 0.2]),
    seed=st.integers(0, 2**32),
)


class Disagreement(AssertionError):
    """Two different successors of one generation were published."""


class CannotBuild(AssertionError):
    """A successor was published, although too few of its members have its origin."""


class Faulty(Several):
    """One database on three of four nodes. The checks use only the engines' effects."""

    def __init__(self, schedule: Schedule) -> None:
        self.schedule = schedule
        self.chance = random.Random(schedule.seed)
        self.period: Period | None = None
        self.stalled: set[tuple[str, str]] = set()
        self.restarted: set[str] = set()
        self.held: list[tuple[str, str, Any]] = []
        self.fetched: set[tuple[str, Generation]] = set()
        self.published: dict[int, Record] = {}
        self.announced: list[Record] = []
        """The records that the current step has sent."""
        hibernation_timeout = 60 * SECOND if schedule.awake else SECOND // 2
        super().__init__(len(NODES), up=MEMBERS, hibernation_timeout=hibernation_timeout)
        self.run(SECOND)
        self.query("p1")
        self.run(2 * SECOND)
        self.boot(SPARE)
        self.run(SECOND // 2)
        self.incarnation = record(self).incarnation
        assert set(self.states().values()) == {"active" if schedule.awake else "hibernating"}

    # Faults.

    def play(self, period: Period) -> None:
        self.period = period
        self.delays = self.random_delays
        self.without_origin = set(period.without_origin)
        self.restarted.clear()
        for peer in period.restarts:
            self.restart(peer)
        self.release()
        for peer in period.decommissions:
            self.requests += 1
            self.step(peer, ip.Decommission, request=-self.requests, peer=peer)
        for peer in period.restores:
            self.restore(peer)
        self.run(period.duration)

    def heal(self) -> None:
        self.period = None
        self.delays = lambda: (MILLISECOND,)
        self.without_origin = set()
        self.release()

    def restart(self, peer: str) -> None:
        self.crash(peer)
        self.boot(peer)

    def restore(self, peer: str) -> None:
        self.requests += 1
        origin = Origin("staged-0", Position(1, self.requests))
        order = {"incarnation": self.incarnation, "origin": origin, "key": f"k{self.requests}"}
        self.step(peer, ip.Restore, request=-self.requests, **order)

    def release(self) -> None:
        """Send the messages that were held back, in a random order."""
        held = self.held
        self.held = []
        self.stalled.clear()
        self.chance.shuffle(held)
        for sender, to, message in held:
            self.transmit(sender, to, message)

    def random_delays(self) -> tuple[int, ...]:
        loss = self.schedule.loss
        (copies,) = self.chance.choices((0, 1, 2), (loss, 1 - 2 * loss, loss))
        return tuple(self.chance.choice((1, 2, 5, 40)) * MILLISECOND for _ in range(copies))

    def generation_at(self, peer: str) -> int:
        known = self.state(peer).records.get(self.incarnation)
        return known.generation.number if known else 0

    def deliver(self, sender: str, to: str, message: Any) -> None:
        if isinstance(message, ms.RecordUpdate):
            self.announced.append(message.record)
        restarts = self.period is not None and type(message) is self.period.restarts_after
        if restarts and sender not in self.restarted:
            self.restarted.add(sender)
            # Two boots in the same microsecond would get the same entropy, and so one process id.
            self.later(1, lambda: self.restart(sender))
        self.transmit(sender, to, message)

    def transmit(self, sender: str, to: str, message: Any) -> None:
        if self.period is None:
            super().deliver(sender, to, message)
            return
        between = link(sender, to)
        if type(message) is self.period.stalls.get(between):
            self.stalled.add(between)
        if self.schedule.hides_successor and self.generation_at(sender) > self.generation_at(to):
            return
        if between not in self.stalled:
            super().deliver(sender, to, message)
        elif (sender, to, message) not in self.held:
            self.held.append((sender, to, message))

    # Checks.

    def execute(self, machine: Machine, action: Any) -> None:
        if not isinstance(action, fx.Fetch) or machine.peer in self.without_origin:
            super().execute(machine, action)
            return
        node = machine.node

        def finish() -> None:
            if machine.node is node:
                self.fetched.add((machine.peer, action.generation))
                outcome = {"request": action.request, "incarnation": action.incarnation}
                self.step(machine.peer, ip.Fetched, **outcome)

        self.later(self.chance.choice((1, 10, 40)) * MILLISECOND, finish)

    def step(self, peer: str, kind: Callable[..., Any], /, **fields: Any) -> None:
        logged = len(self.log)
        self.announced = []
        super().step(peer, kind, **fields)
        # `Several` would compare the store with the state. Here a row that is missing from the store
        # has to show by the harm that it does after a restart.
        self.stepped.clear()
        for _, _, decision in self.log[logged:]:
            if decision.event == "reconfigured":
                self.check(max(self.announced, key=lambda sent: sent.generation.number))

    def check(self, chosen: Record) -> None:
        earlier = self.published.setdefault(chosen.generation.number, chosen)
        if chosen != earlier:
            raise Disagreement(f"{earlier}\n{chosen}\n{self.story()}")
        holders = [peer for peer in chosen.peers if (peer, chosen.generation) in self.fetched]
        if 2 * len(holders) <= len(chosen.peers):
            raise CannotBuild(f"only {holders} have the origin of {chosen}\n{self.story()}")


def play(schedule: Schedule) -> Faulty:
    world = Faulty(schedule)
    for period in (schedule.first, *schedule.later):
        world.play(period)
    return world


@given(SCHEDULES)
def test_H4_H6_generation_has_one_successor_that_a_majority_can_build(schedule: Schedule) -> None:
    world = play(schedule)
    world.heal()
    world.run(15 * SECOND)
    # Once the faults have ended, all nodes have the last successor, and its members serve it.
    request = world.query(SPARE)
    world.run(2 * SECOND)
    assert world.problem(request) is None, world.story()
    assert {world.generation_at(peer) for peer in NODES} == {max(world.published, default=1)}


RULES = {
    "promise": (replaced(member, "_promise", always), Disagreement),
    "adoption": (replaced(successor, "accepted", nothing), Disagreement),
    "majority_is_fenced": (replaced(successor, "stop_it", any_member), Disagreement),
    "majority_accepts": (replaced(coordinator, "_chosen", always), Disagreement),
    "durable_promise": (write_nothing("promise/"), Disagreement),
    "durable_acceptance": (write_nothing("accepted/"), Disagreement),
    "fetch_before_acceptance": (replaced(member, "_needs_files", never), CannotBuild),
    "majority_holds_origin": (replaced(coordinator, "_held", always), CannotBuild),
}


@pytest.mark.parametrize("rule", RULES)
def test_schedules_break_the_agreement_without_a_rule(rule: str) -> None:
    """A few of a hundred schedules do that for each rule. The search may take more, because the
    examples of Hypothesis also depend on the constants in all modules that are imported."""
    switch_off, violation = RULES[rule]

    @settings(settings.get_profile("ci"), phases=[Phase.generate], max_examples=1000)
    @given(SCHEDULES)
    def search(schedule: Schedule) -> None:
        play(schedule)

    with switch_off(), pytest.raises(violation):
        search()
