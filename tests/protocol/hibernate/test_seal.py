"""Replicas are compared before a sleep is sealed (P34). A replica that differs from the others
neither leads nor is read (P38)."""

from __future__ import annotations

import pytest

from protocol.limits import SECOND
from tests.protocol.setups import created, message_with, until


def test_P38_diverged_replica_replays_its_log_and_the_next_sleep_is_sealed() -> None:
    world = created()
    first = world.state("p2").runs
    world.copies = lambda peer: (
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


@pytest.mark.slow
def test_P38_database_sleeps_without_a_member_whose_replicas_keep_diverging() -> None:
    """The first replica that is set aside is rebuilt at once. When the new one differs too, the
    machine is probably at fault, so the next rebuild waits."""
    world = created()
    world.copies = lambda peer: b"less" if peer == "p3" else b"alike"
    until(world, "hibernated")
    assert world.events("replica set aside") == ["p3", "p3"]
    assert world.events("copy complete") == ["p3"]
    assert [peer for peer, _incarnation in world.trash] == ["p3"]
    assert not world.events("sleep sealed"), "one copy is missing"
    request = world.query("p3")
    world.run(2 * SECOND)
    assert set(world.hops(request)) <= {"p1", "p2"}
    assert world.hops(request)


def test_P38_divergence_without_a_majority_is_reported_and_sets_nothing_aside() -> None:
    """Any of the replicas may be the correct one. All replay their logs, and when that changes
    nothing, the database sleeps without a seal."""
    world = created(2, rf=2)
    world.copies = lambda peer: peer.encode()
    until(world, "hibernated")
    assert sorted(world.events("log replayed")) == ["p1", "p2"]
    assert not world.trash
    assert not world.events("sleep sealed")
    for peer in world.machines:
        (advice,) = [line for line in message_with(world, peer).splitlines() if "CONFLICT" in line]
        assert "Export it now" in advice
    world.copies = lambda _peer: b"alike"
    world.query("p1")
    until(world, "sleep sealed")
    assert not [line for line in message_with(world, "p1").splitlines() if "CONFLICT" in line]


def test_P38_restarted_coordinator_sets_nothing_aside_without_an_equal_majority() -> None:
    """p1 has forgotten that all members replayed their logs, and requests another replay. p2 and p3
    must not take the second request as a reason to discard their replicas."""
    world = created()
    world.copies = lambda peer: peer.encode()
    until(world, "log replayed", 3)
    world.run(SECOND)
    world.crash("p1")
    world.boot("p1")
    until(world, "hibernated")
    assert len(world.events("log replayed")) == 6
    assert not world.trash
    assert not world.events("sleep sealed")


def test_P34_write_during_the_replica_comparison_aborts_the_sleep() -> None:
    """A client bypasses the gates and writes while the replicas are read."""
    world = created()

    def written_meanwhile(_peer: str) -> bytes:
        if not world.events("sleep vetoed"):
            (group,) = world.groups.values()
            group.applied += 1
        return b"alike"

    world.copies = written_meanwhile
    until(world, "sleep vetoed")
    assert not world.events("sleep committed")
    until(world, "sleep sealed")
