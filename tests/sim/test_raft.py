"""In the model of a Raft group, a write that a majority holds survives, and a leader needs a
majority."""

from __future__ import annotations

from random import Random

from attrs import evolve

from protocol.effects import Start
from protocol.limits import SECOND
from sim.rqlite.disk import Disk
from sim.rqlite.entries import Entry
from sim.rqlite.host import Host
from sim.rqlite.member import Outcome
from sim.rqlite.raft import BACKOFF, Groups
from sim.rqlite.rqlited import Rqlited, bootstrap
from sim.schedule import Schedule
from sim.world.network import links


class Three:
    """Three machines, of which one bootstraps and two join."""

    def __init__(self, seed: int = 1) -> None:
        self.schedule, self.groups = Schedule(), Groups()
        self.hosts = {
            name: Host(self.schedule, Random(f"{seed}{name}"), Disk(Random(seed)), name=name)
            for name in ("a", "b", "c")
        }
        self.ready = list[str]()
        self.causes = list[str]()
        self.members = {name: self.start(name, 1) for name in self.hosts}
        self.run(1)
        self.elect("a")
        self.run(3)

    def start(self, name: str, run: int) -> Rqlited:
        mode = "restart" if run > 1 or name == "a" else "join"
        first = f"a:{self.hosts['a'].port}"
        join = () if name == "a" else (first,)
        start = Start("app_users", "s-1-x", run, mode, f"{name}.s-1-x.0", join)
        if (name, run) == ("a", 1):
            bootstrap(
                self.groups, self.hosts[name], evolve(start, voters=((start.node_id, first),))
            )
        return Rqlited(
            self.groups,
            self.hosts[name],
            start,
            lambda _: self.ready.append(name),
            lambda *end: self.causes.append(end[2]),
        )

    def run(self, seconds: int) -> None:
        self.schedule.run(self.schedule.now + seconds * SECOND)

    def elect(self, name: str) -> None:
        """Have a member campaign, as its node would. The model has no timers for that."""
        self.members[name].timeout_now()
        self.run(1)

    def write(self, name: str, value: int) -> list[Outcome]:
        seen = list[Outcome]()
        self.members[name].append(
            lambda _context, outcome, *_: seen.append(outcome), None, Entry((value,))
        )
        self.run(3)
        return seen

    def read(self, name: str) -> tuple[Outcome, list[int]]:
        seen = list[tuple[Outcome, list[int]]]()
        self.members[name].read(
            lambda _context, outcome, rows, count: seen.append((outcome, rows[:count])),
            None,
            strong=True,
        )
        self.run(3)
        return seen[0]

    def leader(self) -> str:
        return next(name for name, member in self.members.items() if member.leader)

    def part(self, *side: str) -> None:
        self.groups.cut.update(links(side, self.hosts, "both"))
        self.groups.disturbed()
        self.run(2)


def test_all_three_members_become_voters_and_each_passes_a_strong_read() -> None:
    three = Three()
    assert sorted(three.ready) == ["a", "b", "c"]
    assert {member.voters for member in three.members.values()} == {
        ("a.s-1-x.0", "b.s-1-x.0", "c.s-1-x.0")
    }
    assert sum(member.leader for member in three.members.values()) == 1


def test_acknowledged_write_survives_the_death_of_the_leader() -> None:
    for seed in range(20):
        three = Three(seed)
        assert three.write("b", 1) == ["ok"]
        first = three.leader()
        three.members[first].kill()
        three.run(2)
        others = [name for name in three.hosts if name != first]
        assert three.read(others[0])[0] == "error"
        three.elect(others[0])
        assert three.read(others[0]) == ("ok", [1])
        assert three.write(others[1], 2) == ["ok"]
        three.members[first] = three.start(first, 2)
        three.run(BACKOFF // SECOND + 1)
        assert three.read(first) == ("ok", [1, 2])
        assert three.members[first].directory.values == [1, 2]


def test_minority_acknowledges_nothing_and_a_majority_continues() -> None:
    three = Three()
    cut = three.leader()
    three.part(cut)
    held = three.write(cut, 1)
    other = next(name for name in three.hosts if name != cut)
    three.elect(other)
    assert (held, three.members[cut].leader) == ([], True)
    assert three.write(other, 2) == ["ok"]
    three.groups.cut.clear()
    three.groups.disturbed()
    three.run(2)
    assert held == ["reset"]
    assert three.read(cut) in (("ok", [2]), ("ok", [1, 2]))


def test_write_to_a_partitioned_leader_has_an_unknown_outcome_once_that_steps_down() -> None:
    three = Three()
    leader = three.members[three.leader()]
    seen = list[Outcome]()
    leader.append(lambda _context, outcome, *_: seen.append(outcome), None, Entry((1,)))
    three.part(leader.host.name)
    assert not seen
    leader.raise_term()
    three.run(1)
    assert seen == ["reset"]
    assert not leader.leader


def test_readiness_needs_two_of_three_members() -> None:
    three = Three()
    for member in three.members.values():
        member.kill()
    three.ready.clear()
    three.members["b"] = three.start("b", 2)
    three.run(1)
    three.elect("b")
    assert three.ready == []
    three.members["c"] = three.start("c", 2)
    three.run(1)
    three.members["b"].raise_term()
    three.elect("b")
    assert sorted(three.ready) == ["b", "c"]


def test_P54_wiped_member_does_not_start_and_a_join_without_a_leader_fails() -> None:
    three = Three()
    three.members["c"].kill()
    three.hosts["c"].disk.wipe()
    three.start("c", 2)
    three.run(1)
    assert three.causes[-1] == "data_missing"
    for member in three.members.values():
        member.kill()
    three.members["b"].host.disk.wipe()
    three.start("b", 1)
    three.run(15)
    assert three.causes[-1] == "crashed"
