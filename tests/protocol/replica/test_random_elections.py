"""No worker has a lease while another member leads (P80), in any order of events.

A scenario has a few elections in minutes, so a lease hardly ever meets one. Here the leader always
wants a lease, and something disturbs it several times a second. The test knows the engine only by
its inputs and effects, so it does not depend on how an election keeps its state."""

from __future__ import annotations

import itertools
import random
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol.limits import MILLISECOND, SECOND
from tests.protocol.led import Led
from tests.protocol.several import Machine

EVENTS = {"replicate": 60, "suspect": 8, "forget": 6, "exit": 2, "restart": 1, "partition": 2}
"""The relative frequency of each event."""


class Disturbed(Led):
    """Raft is reduced to terms and votes. A campaign ends at once, at its deadline at the latest.
    Partitions cut only the nodes' messages, while each use of a Raft port may fail by chance."""

    chance: random.Random | None = None
    """This is None during the creation of the database, which is not disturbed."""

    def __init__(self, members: int, seed: int) -> None:
        super().__init__(members=members)
        self.seed = seed
        self.chance = random.Random(seed)
        self.delays = lambda: (self.delay(),)
        self.counts = Counter[str]()
        self.peers = list(self.machines)
        self.cut_share = self.chance.choice((0, 0, 0.3, 0.7, 1))
        """The share of the links that each partition cuts. Only a lasting one leads to `Depose`."""
        self.leader = "p1"
        """The winner of the latest election."""
        self.follows = dict.fromkeys(self.peers, "p1")
        self.term = dict.fromkeys(self.peers, 1)
        self.log_term = dict.fromkeys(self.peers, 1)
        """The term of each member's last entry."""
        self.lease_until = dict.fromkeys(self.peers, 0)
        self.worker_free_at = dict.fromkeys(self.peers, 0)

    def delay(self) -> int:
        return self.chance.choice((1, 1, 1, 1, 20, 250)) * MILLISECOND

    def check(self) -> None:
        holders = {peer for peer, until in self.lease_until.items() if until > self.now}
        assert holders <= {self.leader}, (
            f"seed {self.seed}: {self.leader} leads at {self.now}, but {holders} may read"
        )

    def disturb(self) -> None:
        """Cause one event, and schedule the next."""
        peer = self.chance.choice(self.peers)
        runs = peer in self.runs()
        (event,) = self.chance.choices(list(EVENTS), list(EVENTS.values()))
        match event:
            case "replicate" if runs and self.leaders():
                self.replicate(self.chance.choice(self.leaders()), peer)
            case "suspect":
                self.step(peer, ip.LeaderSuspected, incarnation=self.incarnation)
            case "forget" if runs:
                self.follow(peer, "")
            case "exit" if runs:
                run = self.run_of(peer)
                group = self.groups[self.incarnation]
                group.running = {id_: at for id_, at in group.running.items() if at[0] != peer}
                self.step(peer, ip.ProcessExited, **run, code=1, cause="crashed")
            case "restart" if runs:
                self.counts["restarts"] += 1
                self.crash(peer)
                self.later(self.delay(), lambda: self.boot(peer))
            case "partition":
                links = itertools.combinations(self.peers, 2)
                cut = [link for link in links if self.chance.random() < self.cut_share]
                self.cut = {*cut, *((b, a) for a, b in cut)}
        for leader in self.leaders():
            self.step(leader, ip.LeaseWanted, incarnation=self.incarnation, again=True)
        self.later(self.chance.randrange(100 * MILLISECOND), self.disturb)

    # The runtime.

    def execute(self, machine: Machine, action: Any) -> None:
        peer = machine.peer
        node = machine.node

        def after(delay: int, handle: Callable[[str, Any], None]) -> None:
            self.later(delay, lambda: handle(peer, action) if machine.node is node else None)

        match self.chance and action:
            case fx.Gate() | fx.LeaseGranted():
                # A worker may be slow, but it reads its frames in order.
                self.worker_free_at[peer] = max(self.worker_free_at[peer], self.now + self.delay())
                after(self.worker_free_at[peer] - self.now, self.read_frame)
            case fx.CheckLeader() if self.chance.random() < 0.3:
                after(self.delay(), partial(self.end_check, leads=True))
            case fx.CheckLeader():
                after(action.timeout, partial(self.end_check, leads=False))
            case fx.Campaign():
                delay = self.chance.choice((MILLISECOND, action.deadline - self.now))
                after(delay, self.campaign)
            case fx.Depose():
                after(self.delay(), self.depose)
            case _:
                super().execute(machine, action)

    def read_frame(self, peer: str, frame: fx.Gate | fx.LeaseGranted) -> None:
        if isinstance(frame, fx.LeaseGranted):
            self.counts["leases"] += 1
            self.lease_until[peer] = max(self.lease_until[peer], frame.until)
            self.check()
        else:
            self.lease_until[peer] = 0
            super().execute(self.machines[peer], frame)

    def end_check(self, peer: str, check: fx.CheckLeader, *, leads: bool) -> None:
        if self.runs().get(peer) == check.run:
            checked = {"incarnation": self.incarnation, "token": check.token, "leads": leads}
            self.step(peer, ip.LeaderChecked, **checked)

    def up(self, machine: Machine, node: Any, start: fx.Start) -> None:
        super().up(machine, node, start)
        if self.chance and machine.node is node and self.runs().get(machine.peer) == start.run:
            self.follows[machine.peer] = ""
            self.leaders_seen[machine.peer] = 0
            self.log_leader(machine.peer, "")

    # Raft.

    def leaders(self) -> list[str]:
        """Return the members that believe that they lead."""
        return [peer for peer in self.runs() if self.follows[peer] == peer]

    def follow(self, peer: str, leader: str) -> None:
        if self.follows[peer] != leader:
            self.follows[peer] = leader
            self.log_leader(peer, leader and f"{leader}.")

    def raise_term(self, peer: str, term: int) -> None:
        self.term[peer] = term
        self.follow(peer, "")

    def replicate(self, leader: str, peer: str) -> None:
        if self.term[peer] > self.term[leader]:
            self.raise_term(leader, self.term[peer])
        else:
            self.term[peer] = self.log_term[peer] = self.term[leader]
            self.follow(peer, leader)

    def reach(self, peer: str, count: int) -> list[str]:
        """Choose up to so many other members whose Raft ports respond."""
        others = [other for other in self.runs() if other != peer]
        return self.chance.sample(others, min(count, len(others)))

    def campaign(self, peer: str, campaign: fx.Campaign) -> None:
        """Request the votes of a bare majority, so that the previous leader may not notice."""
        if self.runs().get(peer) != campaign.run or self.leaders_seen[peer] > campaign.leaders_seen:
            return
        term = self.term[peer] + 1
        needed = len(self.peers) // 2
        voters = [other for other in self.reach(peer, needed) if self.term[other] < term]
        for member in (peer, *voters):
            self.raise_term(member, term)
        if sum(self.log_term[voter] <= self.log_term[peer] for voter in voters) == needed:
            self.counts["elections"] += 1
            self.leader = peer
            self.check()
            for member in (peer, *voters):
                self.replicate(peer, member)
        elif self.chance.random() < 0.5:
            self.step(peer, ip.CampaignEnded, incarnation=self.incarnation, token=campaign.token)

    def depose(self, peer: str, depose: fx.Depose) -> None:
        members = [*self.reach(peer, depose.needed), peer]
        if self.runs().get(peer) != depose.run or len(members) <= depose.needed:
            return
        if set(members).isdisjoint(self.leaders()):
            self.counts["depositions"] += 1
            for member in members:
                self.raise_term(member, self.term[member] + 1)
            self.step(peer, ip.Deposed, **self.run_of(peer))


@pytest.mark.slow
@pytest.mark.parametrize(("members", "seeds"), [(3, 100), (5, 30)])
@pytest.mark.long
def test_P80_no_worker_has_a_lease_while_another_member_leads(members: int, seeds: int) -> None:
    counts = Counter[str]()
    for seed in range(seeds):
        world = Disturbed(members, seed)
        world.disturb()
        world.run(15 * SECOND)
        counts += world.counts
    for event in ("leases", "elections", "restarts", "depositions"):
        assert counts[event] >= seeds / 10, f"the test has become too tame: {counts}"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_P80_isolated_member_that_deposes_its_leader_waits_for_the_lease(seed: int) -> None:
    """Among random events, a leader rarely keeps its lease for as long as this takes."""
    world = Disturbed(3, seed)
    world.partition("p3")
    world.follow("p3", "")
    while world.leader == "p1":
        assert world.now < 120 * SECOND, "the leader is never deposed"
        world.step("p1", ip.LeaseWanted, incarnation=world.incarnation, again=True)
        world.run(20 * MILLISECOND)
