"""Reads of a sleeping database. Only a sealed replica is read, and a start first revokes every
reader."""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol.limits import SECOND
from protocol.serve import sealed
from protocol.wire.messages import JoinRequest, RecordUpdate
from protocol.wire.records import Seal, quarantined
from tests.protocol.setups import asleep, created
from tests.protocol.several import only
from tests.protocol.solo import CONFIG, Solo

NOTHING = fx.SealedCopy(1, "myapp", "users")


def starts(solo: Solo) -> int:
    return len(solo.actions(fx.Start))


def test_P34_worker_gets_the_sealed_replica() -> None:
    solo = Solo().asleep()
    assert solo.db.seal
    copy = solo.read()
    assert (copy.worker, copy.open, copy.incarnation, copy.internal) == (
        1,
        True,
        solo.db.incarnation,
        "myapp_users",
    )


def test_P34_no_sealed_replica_is_offered_for_an_unknown_awake_or_stopping_database() -> None:
    solo = Solo(hold={fx.Snapshot})
    assert solo.read() == NOTHING
    solo.awake()
    assert solo.read() == NOTHING
    solo.wait(3 * SECOND)
    assert solo.db.state == "hibernating"
    assert solo.read() == NOTHING, "its stop is not over"


def test_stop_that_was_not_clean_leaves_nothing_to_read() -> None:
    solo = Solo(hold={fx.Terminate}).awake()
    solo.wait(3 * SECOND)
    requested = solo.release(fx.Terminate)
    solo.exited(requested.incarnation, requested.run, "killed")
    assert (solo.db.state, solo.db.process) == ("hibernating", "none")
    assert solo.read() == NOTHING


def test_replica_that_does_not_match_the_seal_is_not_read() -> None:
    solo = Solo().asleep()
    replica = solo.node.state.replicas[solo.db.incarnation]
    assert replica.record.seal == Seal(replica.gate.readers.epoch, solo.applied)
    replica.gate.readers.index += 1
    assert solo.read() == NOTHING


def test_restarted_node_offers_its_sealed_replica_once_proven_current() -> None:
    solo = Solo().asleep()
    solo.boot(b"f" * 32)
    effects = solo.step(ip.ReadSealed, worker=1, app="myapp", name="users")
    (copy,) = effects.actions
    (record,) = solo.node.state.records.values()
    assert isinstance(copy, fx.SealedCopy)
    assert (copy.open, copy.seal) == (True, record.seal)
    assert [kept.seal for kept in solo.actions(fx.KeepCopy)] == [record.seal]


def test_start_that_began_before_a_crash_leaves_nothing_to_read() -> None:
    solo = Solo().asleep()
    solo.hold.add(fx.Start)
    solo.query()
    solo.boot(b"f" * 32)
    assert solo.db.seal
    effects = solo.step(ip.ReadSealed, worker=1, app="myapp", name="users")
    assert effects.actions == (NOTHING,)


def test_P34_sealed_read_neither_wakes_the_database_nor_vetoes_its_sleep() -> None:
    solo = Solo(hold={fx.Probe}).awake()
    solo.wait(2 * SECOND)
    while solo.held:
        assert solo.read() == NOTHING
        solo.execute(solo.held.pop(0))
    assert (solo.db.state, solo.db.process) == ("hibernating", "none")
    solo.read()
    assert (solo.db.state, solo.db.process) == ("hibernating", "none")
    assert "sleep vetoed" not in solo.events()


def test_P34_start_waits_until_the_last_reader_is_gone() -> None:
    solo = Solo(workers=(1, 2), hold={fx.SealedCopy}).asleep()
    assert solo.read(1).open
    assert solo.read(2).open
    solo.held.clear()
    before = starts(solo)
    request = solo.query()
    first, second = solo.release(fx.SealedCopy), solo.release(fx.SealedCopy)
    assert (first.worker, first.open, second.worker, second.open) == (1, False, 2, False)
    assert starts(solo) == before
    assert solo.db.state == "waking"
    solo.closed(second)
    solo.closed(first, in_flight=1)
    assert starts(solo) == before, "one is still reading"
    assert request not in solo.answers
    solo.closed(first)
    assert starts(solo) == before + 1
    assert solo.answers[request].problem is None


def test_P34_permit_that_was_revoked_is_not_in_force_even_after_a_later_one() -> None:
    """The runtime holds a permit back while it builds the file."""
    solo = Solo().asleep()
    permit = solo.read()
    assert sealed.is_in_force(solo.node.state, permit)
    solo.query()
    assert not sealed.is_in_force(solo.node.state, permit)
    later = solo.asleep().read()
    assert not sealed.is_in_force(solo.node.state, permit)
    assert sealed.is_in_force(solo.node.state, later)
    solo.step(ip.WorkerLeft, worker=later.worker)
    assert not sealed.is_in_force(solo.node.state, later)


def test_P34_acknowledgement_of_an_earlier_closing_does_not_count() -> None:
    solo = Solo(hold={fx.SealedCopy}).asleep()
    solo.read()
    solo.query()
    solo.held.clear()
    solo.closed(solo.actions(fx.SealedCopy)[-1])
    late = solo.actions(fx.SealedCopy)[-1]
    solo.asleep()
    assert solo.read().open
    before = starts(solo)
    solo.query()
    solo.closed(late)
    assert starts(solo) == before
    solo.closed(solo.actions(fx.SealedCopy)[-1])
    assert starts(solo) == before + 1


def test_P34_start_does_not_wait_for_workers_without_sealed_reads() -> None:
    solo = Solo(workers=(1, 2), hold={fx.SealedCopy}).asleep()
    before = starts(solo)
    assert solo.answers[solo.query()].problem is None
    assert starts(solo) == before + 1
    assert not solo.held, "no worker was told, since none had asked"


def test_P34_start_does_not_wait_for_a_reader_whose_worker_has_exited() -> None:
    solo = Solo(workers=(1, 2), hold={fx.SealedCopy}).asleep()
    solo.read(2)
    before = starts(solo)
    solo.query()
    assert starts(solo) == before
    solo.step(ip.WorkerLeft, worker=2)
    assert starts(solo) == before + 1
    assert solo.step(ip.ReadSealed, worker=2, app="myapp", name="users").actions == ()


def test_P34_stuck_reader_fails_the_wake_but_not_the_database() -> None:
    solo = Solo(hold={fx.SealedCopy}).asleep()
    solo.read()
    before = starts(solo)
    request = solo.query()
    solo.wait(CONFIG.wake_deadline + SECOND)
    assert solo.answers[request].problem == "wake-timeout"
    assert starts(solo) == before
    solo.closed(solo.actions(fx.SealedCopy)[-1])
    solo.wait(10 * SECOND)
    assert solo.answers[solo.query()].problem is None


def test_R1_invalid_name_has_no_sealed_replica() -> None:
    solo = Solo()
    actions = solo.step(ip.ReadSealed, worker=1, app="my app", name="users").actions
    assert actions == (fx.SealedCopy(1, "my app", "users"),)


@pytest.mark.parametrize("rf", [1, 2, 3])
def test_P34_member_reads_its_own_sealed_replica_and_a_non_member_routes(rf: int) -> None:
    world = asleep(4, rf)
    members = set(world.states())
    for peer in world.machines:
        copy = world.read(peer)
        assert copy.open == (peer in members)
        assert {hop.peer for hop in copy.hops} == (set() if copy.open else members)
        assert copy.open or (copy.incarnation, copy.revision) == ("", 0), (
            "the route closes no sealed replica"
        )
    world.run(10 * SECOND)
    assert set(world.states().values()) == {"hibernating"}, "and nobody has woken anything"
    request = world.query("p1")
    world.run(3 * SECOND)
    assert world.problem(request) is None, world.story()
    assert not any(world.read(peer).open or world.read(peer).hops for peer in world.machines)


def test_restarted_member_offers_its_own_sealed_replica() -> None:
    world = asleep(4)
    member = next(iter(world.states()))
    world.crash(member)
    world.run(SECOND)
    world.boot(member)
    world.run(5 * SECOND)
    copy = world.read(member)
    assert (copy.open, copy.hops) == (True, ())
    assert set(world.states().values()) == {"hibernating"}


def test_sealed_read_is_routed_only_to_live_members() -> None:
    world = asleep(4)
    first, *others = world.states()
    (outside,) = set(world.machines) - {first, *others}
    world.crash(first)
    world.run(10 * SECOND)
    assert {hop.peer for hop in world.read(outside).hops} == set(others)
    for peer in others:
        world.crash(peer)
    world.run(10 * SECOND)
    assert world.read(outside).hops == ()


def test_P15_sealed_read_is_not_routed_to_a_quarantined_database() -> None:
    world = asleep(4)
    (outside,) = set(world.machines) - set(world.states())
    (incarnation,) = world.incarnations()
    node = world.machines[outside].node
    assert node is not None
    world.step(
        outside,
        ip.Received,
        sender="p1",
        message=RecordUpdate(quarantined(node.state.records[incarnation])),
    )
    assert world.read(outside).hops == ()


def test_P54_member_without_its_data_routes_sealed_reads_to_the_others() -> None:
    world = asleep()
    lost, *others = sorted(world.states())
    world.wiped.add(lost)
    # Otherwise the member would be repaired while the database sleeps.
    world.without_origin.add(lost)
    world.lose = only(JoinRequest)
    world.query(lost)
    world.run(20 * SECOND)
    assert set(world.states().values()) == {"hibernating"}
    node = world.machines[lost].node
    assert node is not None
    (record,) = node.state.records.values()
    assert (record.seal, world.read(lost).hops) == (None, ()), (
        "the member took no part in the sleep, so there is no seal"
    )
    (replica,) = node.state.replicas.values()
    node.state.records[record.incarnation] = replica.record = evolve(record, seal=Seal(1, 1))
    assert sorted(hop.peer for hop in world.read(lost).hops) == others


def test_P34_sleep_that_one_member_missed_has_no_copy_to_read() -> None:
    world = created()
    world.crash("p3")
    world.run(40 * SECOND)
    assert set(world.states().values()) == {"hibernating"}
    assert not any(world.read(peer).open for peer in ("p1", "p2"))


def test_P34_exited_worker_is_offered_no_sealed_replica() -> None:
    """Otherwise a start would wait forever for that worker to close the replica."""
    solo = Solo().asleep()
    solo.step(ip.WorkerLeft, worker=1)
    assert not solo.step(ip.ReadSealed, worker=1, app="myapp", name="users").actions
    assert solo.answers[solo.query()].problem is None
