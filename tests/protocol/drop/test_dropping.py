"""A drop takes effect on all nodes or on none, and frees the database's name at once (R8)."""

from __future__ import annotations

import pytest

from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.wire.messages import (
    Dropped,
    DropPrepared,
    Heartbeat,
    JoinRequest,
    PrepareDrop,
    RecordUpdate,
)
from tests.protocol.setups import (
    agreed,
    asleep,
    created,
    drop,
    formed,
    message_with,
    nothing,
    order,
    record,
    until,
)
from tests.protocol.several import Several, only


def test_R8_dropped_database_is_gone_everywhere_and_its_name_is_free() -> None:
    world = created(5)
    before = record(world)
    assert drop(world, "p5") == ""
    world.run(SECOND)
    agreed(world)
    assert not world.incarnations()
    assert {peer for peer, _ in world.trash} == {*before.peers}
    request = world.query("p5")
    world.run(3 * SECOND)
    assert world.problem(request) is None
    assert record(world).incarnation != before.incarnation


def test_R8_sleeping_database_is_dropped_without_being_started() -> None:
    world = asleep()
    group = next(iter(world.groups.values()))
    assert drop(world, "p2") == ""
    world.run(SECOND)
    assert not group.running
    assert not world.incarnations()


def test_R8_database_is_not_dropped_without_a_majority_of_its_members() -> None:
    world = created()
    world.partition("p1")
    assert drop(world, "p1") == "members-unheard"
    world.cut.clear()
    world.run(5 * SECOND)
    assert len(world.incarnations()) == 1
    agreed(world)


def test_database_without_a_quorum_can_be_dropped_once_its_lost_members_are_retired() -> None:
    world = created()
    world.crash("p1")
    world.crash("p2")
    assert drop(world, "p3") == "members-unheard", "they may come back"
    world.retire("p3", "p1")
    world.retire("p3", "p2")
    assert "torpor recover myapp/users" in message_with(world, "p3")
    assert drop(world, "p3") == ""
    world.run(SECOND)
    assert not world.incarnations()
    assert {peer for peer, _ in world.trash} == {"p3"}


def wiped(world: Several, peer: str) -> None:
    world.crash(peer)
    world.machines[peer].rows.clear()
    world.boot(peer)
    world.run(5 * SECOND)
    assert peer not in world.syncing()


def test_sole_member_that_lost_its_store_drops_only_after_every_node_responded() -> None:
    world = created(5, rf=1)
    (alone,) = record(world).peers
    requested, away, *_ = sorted(world.machines.keys() - {alone})
    world.crash(away)
    wiped(world, alone)
    assert drop(world, requested) == "members-unheard"
    rejection = world.answers[-world.requests]
    assert f"has lost its store, start or retire {away}" in str(rejection)
    world.boot(away)
    assert drop(world, requested) == ""
    world.run(SECOND)
    assert not world.incarnations()


@pytest.mark.slow
def test_member_that_wrongly_believes_it_is_alone_cannot_drop() -> None:
    world = formed(7, rf=1)
    world.query("p1")
    world.run(2 * SECOND)
    old = record(world)
    (first,) = old.peers
    unaware = sorted(world.machines.keys() - {first})[:4]
    world.lose = lambda _from, to, message: to in unaware and not isinstance(message, Heartbeat)
    more = {"incarnation": old.incarnation, "sleep_after": 0, "replicas": 3}
    assert world.command(first, ip.SetPreference, **more).problem is None
    world.run(30 * SECOND)
    members = world.state(first).records[old.incarnation].peers
    assert len(members) == 3
    world.partition(first, *unaware)
    world.lose = nothing
    wiped(world, first)
    assert world.state(first).records[old.incarnation].peers == (first,)
    assert drop(world, first) == "members-unheard", "the two other members go on serving"


def test_R8_node_that_missed_a_drop_learns_of_it_later() -> None:
    world = created()
    world.lose = only(Dropped, "p3")
    assert drop(world, "p1") == ""
    world.lose = nothing
    world.run(30 * SECOND)
    assert not world.state("p3").replicas
    agreed(world)


def test_drop_is_announced_only_after_most_members_have_stopped_rqlited() -> None:
    world = created()
    group = next(iter(world.groups.values()))
    reachable: list[int] = []

    def lose(sender: str, _to: str, message: object) -> bool:
        if isinstance(message, Dropped):
            reachable.append(len(group.running))
        return isinstance(message, DropPrepared) and sender == "p2"

    world.lose = lose
    request = order(world, "p1")
    world.run(SECOND)
    assert request not in world.answers, "p2 may still lead, and answer reads"
    world.run(limits.LEASE)
    assert world.problem(request) is None
    assert reachable
    assert max(reachable) <= 1


def test_drop_prepared_by_only_a_minority_is_aborted() -> None:
    world = created()
    before = record(world).incarnation
    world.lose = only(PrepareDrop)
    request = order(world, "p1")
    world.run(SECOND)
    assert world.states()["p1"] == "dropping"
    world.partition("p1")
    world.lose = nothing
    world.crash("p1")
    world.boot("p1")
    world.run(30 * SECOND)
    assert request not in world.answers
    assert world.states()["p1"] == "dropping", "p1 cannot know the outcome of the drop"
    assert not world.events("database dropped")
    world.cut.clear()
    client = world.query("p1")
    world.run(12 * SECOND)
    assert world.incarnations() == {before}
    assert world.problem(client) is None
    assert not any(key.startswith("withdrawn/") for key in world.machines["p1"].rows)
    agreed(world)


def test_drop_completes_after_its_coordinator_crashes() -> None:
    world = created()
    world.lose = lambda sender, _to, message: sender == "p1" and isinstance(message, Dropped)
    order(world, "p1")
    for _ in range(3000):
        if world.events("database dropped"):
            break
        world.run(SECOND // 1000)
    world.crash("p1")
    world.lose = nothing
    client = world.query("p2")
    world.run(15 * SECOND)
    assert not world.incarnations() & {incarnation for _, incarnation in world.trash}
    assert {peer for peer, _ in world.trash} >= {"p2", "p3"}
    assert client in world.answers


def only_p1_prepares(world: Several) -> None:
    """Start a drop that only p1 prepares, because its messages are lost, and crash p3 meanwhile."""
    world.lose = only(PrepareDrop)
    order(world, "p1")
    world.run(SECOND)
    world.crash("p3")
    world.lose = nothing
    world.partition("p1")
    world.run(12 * SECOND)  # the operator's node has given up
    world.cut.clear()


def test_member_that_lost_its_store_does_not_block_a_drop() -> None:
    """p1 has prepared the drop, p2 has not, and p3 will never know whether it had."""
    world = asleep()
    only_p1_prepares(world)
    wiped(world, "p3")
    world.run(20 * SECOND)
    assert not world.incarnations()


def test_drop_with_an_unknown_outcome_waits_until_it_is_repeated() -> None:
    """p1 has prepared the drop, p2 has not, and p3 is down. So p1 and p3 may have been a
    majority."""
    world = created()
    only_p1_prepares(world)
    world.run(20 * SECOND)
    assert len(world.incarnations()) == 1
    assert world.states()["p1"] == "dropping"
    assert "drop it again" in message_with(world, "p1")
    assert drop(world, "p2") == ""
    world.run(SECOND)
    assert not world.incarnations()


def test_R8_R1_client_waiting_during_a_drop_gets_a_new_database() -> None:
    world = asleep()
    before = record(world).incarnation
    world.lose = only(DropPrepared)
    order(world, "p1")
    world.run(SECOND // 10)
    assert world.states()["p3"] == "dropping"
    client = world.query("p3")
    world.lose = nothing
    world.run(5 * SECOND)
    assert world.problem(client) is None
    assert before not in world.incarnations()
    assert len(world.incarnations()) == 1


def test_started_drop_finishes_despite_slow_messages() -> None:
    world = created()
    order(world, "p1")
    while world.states()["p1"] != "dropping":
        world.run(limits.MILLISECOND // 2)
    world.delays = lambda: (1400 * limits.MILLISECOND,)
    world.run(60 * SECOND)
    assert "dropping" not in world.states().values()


def test_candidate_does_not_delay_the_drop_of_a_sole_member_that_lost_its_store() -> None:
    world = created(3, rf=1)
    (alone,) = record(world).peers
    world.lose = only(JoinRequest)
    preference = {"incarnation": record(world).incarnation, "sleep_after": -1, "replicas": 2}
    world.command(alone, ip.SetPreference, inherited=True, **preference)
    until(world, "candidate nominated")
    while record(world).phase != "hibernating":
        world.run(SECOND // 100)
    wiped(world, alone)
    assert "is the only member" in message_with(world, alone)
    assert drop(world, alone) == ""


def test_member_stopping_for_a_quarantine_stores_its_prepared_drop() -> None:
    world = created()
    old = record(world)
    record_update = RecordUpdate(old.at(old.version._replace(sequence=9), "quarantined", None))
    for peer in world.machines:
        world.step(peer, ip.Received, sender="p2" if peer == "p1" else "p1", message=record_update)
    order(world, "p1")
    for _ in range(30):
        world.run(limits.MILLISECOND)  # Each run ends by checking the stored rows.
    assert not world.incarnations()
