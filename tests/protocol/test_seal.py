"""Copies are compared before a sleep is sealed (P34), and one that differs from the others neither
leads nor is read (P38)."""

from __future__ import annotations

from protocol.limits import SECOND
from tests.protocol.setups import created, message_with, until


def test_P34_bytes_that_mean_nothing_are_no_difference() -> None:
    world = created()
    world.copies = lambda peer, thorough: b"alike" if thorough else peer.encode()
    until(world, "sleep sealed")
    assert not world.events("replicas differ")


def test_F103_P38_a_copy_that_differs_applies_its_log_again_and_the_next_sleep_is_sealed() -> None:
    world = created()
    first = world.state("p2").runs
    world.copies = lambda peer, _thorough: (
        b"less" if peer == "p2" and world.state(peer).runs == first else b"alike"
    )
    until(world, "sleep sealed")
    assert world.events("log replayed") == ["p2"]
    assert world.state("p2").runs == first + 1
    assert [world.state(peer).runs for peer in ("p1", "p3")] == [2, 2], (
        "the others served meanwhile"
    )
    world.run(SECOND)
    assert set(world.states().values()) == {"hibernating"}


def test_F103_P38_one_copy_after_the_other_differs_and_the_others_sleep_without_it() -> None:
    """The first one that is set aside is made anew at once. When that one differs as well, its
    machine is to blame: the next one waits."""
    world = created()
    world.copies = lambda peer, _thorough: b"less" if peer == "p3" else b"alike"
    until(world, "hibernated")
    assert world.events("replica set aside") == ["p3", "p3"]
    assert world.events("copy complete") == ["p3"]
    assert [peer for peer, _incarnation in world.trash] == ["p3"]
    assert not world.events("sleep sealed"), "one copy is missing"
    request = world.query("p3")
    world.run(2 * SECOND)
    assert set(world.hops(request)) <= {"p1", "p2"}
    assert world.hops(request)


def test_F103_P38_where_no_majority_is_alike_nothing_is_set_aside_and_the_status_says_so() -> None:
    """Any of them may be the right one. All apply their logs again; when that changes nothing the
    database sleeps, without a seal."""
    world = created(2, rf=2)
    world.copies = lambda peer, _thorough: peer.encode()
    until(world, "hibernated")
    assert sorted(world.events("log replayed")) == ["p1", "p2"]
    assert not world.trash
    assert not world.events("sleep sealed")
    for peer in world.machines:
        (advice,) = [line for line in message_with(world, peer).splitlines() if "CONFLICT" in line]
        assert "Export it now" in advice
    world.copies = lambda _peer, _thorough: b"alike"
    world.query("p1")
    until(world, "sleep sealed")
    assert not [line for line in message_with(world, "p1").splitlines() if "CONFLICT" in line]


def test_F103_P38_where_no_majority_is_alike_nothing_is_set_aside_by_a_coordinator_that_has_restarted() -> (
    None
):
    """p1 does not remember that all have applied their logs again, and tells them to once more: p2
    and p3 do, and would throw away what is left."""
    world = created()
    world.copies = lambda peer, _thorough: peer.encode()
    until(world, "log replayed", 3)
    world.run(SECOND)
    world.crash("p1")
    world.boot("p1")
    until(world, "hibernated")
    assert len(world.events("log replayed")) == 6
    assert not world.trash
    assert not world.events("sleep sealed")


def test_P34_what_was_written_since_the_leader_was_asked_ends_the_sleep() -> None:
    """A client bypasses the gates and writes while the replicas are read."""
    world = created()

    def written_meanwhile(_peer: str, _thorough: bool) -> bytes:
        if not world.events("sleep vetoed"):
            (group,) = world.groups.values()
            group.applied += 1
        return b"alike"

    world.copies = written_meanwhile
    until(world, "sleep vetoed")
    assert not world.events("sleep committed")
    until(world, "sleep sealed")
