"""The rules of a pause (P80) that need an exact order of messages. Scenarios cover the others."""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import LAG_COUNTED, MILLISECOND, PAUSE_PROMISE, SECOND
from protocol.replica import overload
from protocol.wire.messages import PauseResponse, RecordUpdate, ReplicaStatusRequest, ResumeOrder
from protocol.wire.records import LogEnd
from tests.protocol.setups import record, watch
from tests.protocol.several import Machine, Several, only

END = LogEnd(1, 2, 3)


class Paused(Several):
    """Three members of a database that p1 has paused a while ago. Every rqlited stops when it is
    told to, and none is ever elected again."""

    def __init__(self, hibernation_timeout: int = 0) -> None:
        self.resumed: list[str] = []
        self.confirmed: list[int] = []
        """The tokens of the reads that were confirmed."""
        super().__init__(3, hibernation_timeout=hibernation_timeout, keep_running=0)
        self.run(2 * SECOND)
        self.query("p1")
        self.run(SECOND)
        self.incarnation = record(self).incarnation
        for peer in self.machines:
            self.step(peer, ip.LeaderChanged, **self.run_of(peer), leader="p1.")
        self.run(5 * SECOND)
        assert self.events("paused") == ["p1"]

    def run_of(self, peer: str) -> dict[str, Any]:
        run = self.state(peer).replicas[self.incarnation].process.run
        return {"incarnation": self.incarnation, "run": run}

    def execute(self, machine: Machine, action: Any) -> None:
        peer = machine.peer
        match action:
            case fx.Pause():
                self.later(
                    1, lambda: self.step(peer, ip.ProcessPaused, **self.run_of(peer), end=END)
                )
            case fx.Resume():
                self.resumed.append(peer)
            case fx.ReadConfirmed():
                self.confirmed.append(action.token)
            case _:
                super().execute(machine, action)

    def run_lagging(self, microseconds: int) -> None:
        """Let time pass, during which all nodes are very late with their work."""
        for _ in range(microseconds // (100 * MILLISECOND)):
            for peer in self.machines:
                self.state(peer).lag, self.state(peer).lag_at = LAG_COUNTED, self.now
            self.run(100 * MILLISECOND)

    def read_at_leader(self, token: int, *, strong: bool) -> None:
        fields = {"worker": 1, "incarnation": self.incarnation, "token": token, "strong": strong}
        self.step("p1", ip.ReadPaused, **fields)
        self.run(10 * MILLISECOND)


def test_P80_strong_read_needs_a_confirmation_that_is_newer_than_the_read() -> None:
    world = Paused()
    world.read_at_leader(1, strong=True)
    earlier = PauseResponse(world.incarnation, END, world.now - 10 * MILLISECOND, True)
    world.lose = only(PauseResponse)
    world.read_at_leader(2, strong=False)
    world.read_at_leader(3, strong=True)
    world.step("p1", ip.Received, sender="p3", message=earlier)
    assert world.confirmed == [1, 2]


def test_P80_order_from_an_earlier_pause_waits_for_the_promise() -> None:
    world = Paused()
    world.read_at_leader(1, strong=True)
    world.step("p2", ip.Received, sender="p1", message=ResumeOrder(world.incarnation, SECOND))
    assert not world.resumed
    world.run(PAUSE_PROMISE)
    assert world.resumed[0] == "p2"


def test_campaign_resumes_a_bare_majority_first() -> None:
    world = Paused()
    world.step("p1", ip.ResumeNeeded, incarnation=world.incarnation)
    world.run(10 * MILLISECOND)
    late = PauseResponse(world.incarnation, END, world.now - 10 * MILLISECOND, True)
    world.step("p1", ip.Received, sender="p3", message=late)
    world.run(10 * MILLISECOND)
    assert world.resumed == ["p1"], "it has not requested its votes yet"
    world.step("p1", ip.ProcessResumed, **world.run_of("p1"))
    world.run(10 * MILLISECOND)
    assert world.resumed == ["p1", "p2"]
    world.step("p1", ip.LeaderChanged, **world.run_of("p1"), leader="p1.")
    world.run(10 * MILLISECOND)
    assert world.resumed == ["p1", "p2", "p3"]


def test_slow_campaign_resumes_nobody_before_it_has_requested_its_votes() -> None:
    """Members that continued earlier would elect one of themselves, which ends every session."""
    world = Paused()
    world.step("p1", ip.ResumeNeeded, incarnation=world.incarnation)
    world.run(10 * MILLISECOND)
    world.step("p1", ip.LeaderSuspected, incarnation=world.incarnation)
    world.run(SECOND)
    assert world.resumed == ["p1"]


def test_query_that_waits_for_a_resume_starts_no_second_election() -> None:
    """The leader's rqlited steps down as soon as it continues, while a follower still names it."""
    world = Paused()
    elections = world.events("election started")
    world.step("p1", ip.ResumeNeeded, incarnation=world.incarnation)
    world.run(10 * MILLISECOND)
    world.step("p1", ip.LeaderChanged, **world.run_of("p1"), leader="")
    world.step("p3", ip.LeaderSuspected, incarnation=world.incarnation)
    world.run(100 * MILLISECOND)
    assert world.events("election started") == elections


def test_paused_member_continues_when_the_members_have_changed() -> None:
    """The others have run without this leader, and the member that would resume it may be gone."""
    world = Paused()
    before = record(world)
    changed = evolve(before, stamp=before.stamp._replace(sequence=before.stamp.sequence + 1))
    world.partition("p1")
    world.step("p1", ip.Received, sender="p2", message=RecordUpdate(changed))
    world.run(SECOND)
    assert world.resumed == ["p1"]


def test_member_whose_start_is_queued_does_not_end_a_pause() -> None:
    """A node that returns queues the starts of all awake databases. If they all ran on the other
    members until its turn came, those nodes would be overloaded, and their resumes would wait."""
    world = Paused()
    with patch.object(overload, "start_slots", lambda _: 0):
        world.crash("p3")
        world.boot("p3")
        world.run(30 * SECOND)
        assert world.state("p3").queued_starts
        world.read_at_leader(1, strong=True)
        world.step("p1", ip.Received, sender="p3", message=ReplicaStatusRequest(world.incarnation))
        world.run(SECOND)
        assert (world.resumed, world.confirmed) == ([], [1])
    world.run(30 * SECOND)
    assert world.state("p3").replicas[world.incarnation].process.state == "paused"


@patch.object(limits, "LIGHT", 0)  # so one running database is enough to cause strain
def test_resume_waits_while_the_node_is_strained_and_reads_go_on() -> None:
    world = Paused()
    world.query("p1", "running")
    world.run(SECOND)
    world.run_lagging(SECOND)
    world.step("p1", ip.ResumeNeeded, incarnation=world.incarnation)
    world.run_lagging(SECOND)
    world.read_at_leader(1, strong=True)
    assert (world.resumed, world.confirmed) == ([], [1])
    world.run(30 * SECOND)
    assert world.resumed[0] == "p1"


def test_paused_database_does_not_hibernate_while_its_nodes_lag() -> None:
    world = Paused(hibernation_timeout=10 * SECOND)
    world.run_lagging(20 * SECOND)
    assert not world.events("database idle")
    world.run(30 * SECOND)
    assert world.events("database idle")


@pytest.mark.parametrize(("keep_running", "paused"), [(1, 2), (2, 0)])
def test_node_that_lags_keeps_no_database_running_unless_it_has_few(
    keep_running: int, paused: int
) -> None:
    world = Several(3, hibernation_timeout=0, keep_running=keep_running)
    world.run(2 * SECOND)
    for name in ("one", "two"):
        world.query("p1", name)
    world.run(5 * SECOND)
    pauses = watch(world, fx.Pause)
    state = world.state("p1")
    for incarnation, replica in state.replicas.items():
        run = replica.process.run
        world.step("p1", ip.LeaderChanged, incarnation=incarnation, run=run, leader="p1.")
    state.lag, state.lag_at = LAG_COUNTED, world.now
    world.run(SECOND)
    assert len(pauses) == paused
