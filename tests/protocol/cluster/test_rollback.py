"""Stores that were wiped, cloned (P62) or restored from a backup (P71), and two processes that run
under one peer id (P63)."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol import inputs as ip
from protocol.cluster import rollback, twins
from protocol.effects import Halt
from protocol.limits import SECOND, WITNESS_WINDOW
from protocol.node import _MESSAGES, Node
from protocol.turn import Turn
from protocol.wire import codec
from protocol.wire.messages import (
    Heartbeat,
    LostPromisesRequest,
    MembersStored,
    PromiseRequest,
    PromiseResponse,
    RecordUpdate,
    RollbackNotice,
    StoreMembers,
    Twin,
)
from protocol.wire.records import Stamp
from protocol.wire.rows import EpochPromise, Identity, RolledBack
from tests.protocol.setups import disowned, restored, slept_and_woken
from tests.protocol.several import Several


def created(rf: int = 3, count: int = 3) -> Several:
    world = Several(count, rf)
    world.run(2 * SECOND)
    request = world.query("p1")
    world.run(2 * SECOND)
    assert world.problem(request) is None
    return world


def identity(world: Several, peer: str) -> Identity:
    row: Identity = codec.decode_row(world.machines[peer].rows["identity"])
    return row


def promised(world: Several, peer: str) -> int:
    rows = world.machines[peer].rows
    (row,) = [codec.decode_row(value) for key, value in rows.items() if key.startswith("promise/")]
    assert isinstance(row, EpochPromise)
    return row.epoch


# --- detecting a rollback -------------------------------------------------------------------------


def test_P62_lost_store_takes_a_new_id_and_recovers_its_promises() -> None:
    world = created()
    copy, before = dict(world.machines["p3"].rows), identity(world, "p3")
    slept_and_woken(world)
    lost = promised(world, "p3")
    disowned(world, "p3", copy)
    assert promised(world, "p3") < lost
    world.run(3 * SECOND)
    after = identity(world, "p3")
    assert (after.store, after.life) != (before.store, before.life)
    assert after.life == 2
    assert world.events("store lost") == ["p3"]
    world.run(8 * SECOND)
    assert world.events("promises recovered") == ["p3"]
    assert promised(world, "p3") >= lost
    assert not any(key.startswith("forgotten/") for key in world.machines["p3"].rows)
    slept_and_woken(world)
    assert len(world.roots()) == 1


def test_P62_epoch_promised_by_a_lost_store_is_not_promised_again() -> None:
    """p1 holds an epoch by its own promise and that of p3. Then the store of p3 is lost, and
    p2, which never learned of the epoch, requests it too."""
    world = created(count=5)
    assert set(world.states()) == {"p1", "p2", "p3"}
    world.run(SECOND)
    copy = dict(world.machines["p3"].rows)
    incarnation = next(iter(world.incarnations()))
    epoch = promised(world, "p3") + 5  # This is above the epochs that a restart fences.
    for peer in ("p1", "p3"):
        world.step(
            peer,
            ip.Received,
            sender="p1" if peer == "p3" else "p3",
            message=PromiseRequest(incarnation, epoch, "sleep", Stamp(1, 0, 0)),
        )
    world.run(2 * SECOND)
    world.cut = {("p1", "p3"), ("p3", "p1")}
    disowned(world, "p3", copy)
    world.run(3 * SECOND)
    answers: list[PromiseResponse] = []

    def intercept(sender: str, _to: str, message: Any) -> bool:
        if sender == "p3" and isinstance(message, PromiseResponse) and message.epoch == epoch:
            answers.append(message)
        return False

    world.lose = intercept
    world.step(
        "p3",
        ip.Received,
        sender="p2",
        message=PromiseRequest(incarnation, epoch, "sleep", Stamp(1, 0, 0)),
    )
    assert world.syncing() == set()
    assert not any(answer.granted for answer in answers), "p1 has not reported its promises yet"
    world.cut.clear()
    world.run(12 * SECOND)
    world.step(
        "p3",
        ip.Received,
        sender="p2",
        message=PromiseRequest(incarnation, epoch, "sleep", Stamp(1, 0, 0)),
    )
    assert {answer.granted for answer in answers} == {False}


def test_P62_P6_promise_from_a_lost_store_is_not_honoured() -> None:
    """The backup says that p1 holds the highest promise of p3, but p3 has promised a higher epoch
    since. Until the others have reported their promises, p3 must accept neither a proposal nor a
    new member list."""
    world = created(count=5)
    slept_and_woken(world)
    copy = dict(world.machines["p3"].rows)
    held = world.state("p3").replicas[next(iter(world.incarnations()))]
    assert held.epochs.promise.holder == "p1"
    slept_and_woken(world)
    world.cut = {("p1", "p3"), ("p3", "p1")}
    disowned(world, "p3", copy)
    world.run(3 * SECOND)
    assert world.syncing() == set()
    replica = world.state("p3").replicas[held.incarnation]
    assert replica.epochs.promise.holder == ""
    answers: list[MembersStored] = []

    def intercept(sender: str, _to: str, message: Any) -> bool:
        if sender == "p3" and isinstance(message, MembersStored):
            answers.append(message)
        return False

    world.lose = intercept
    record = replica.record
    newer = evolve(
        record, stamp=record.stamp._replace(epoch=9), version=record.version._replace(epoch=99)
    )
    world.step("p3", ip.Received, sender="p2", message=StoreMembers(newer))
    assert answers == []


def test_P62_promises_stay_marked_as_lost_across_a_restart() -> None:
    world = created()
    copy = dict(world.machines["p3"].rows)
    slept_and_woken(world)
    world.crash("p2")
    disowned(world, "p3", copy)
    world.run(10 * SECOND)
    (incarnation,) = world.state("p3").forgotten
    world.crash("p3")
    world.boot("p3")
    world.run(10 * SECOND)
    assert set(world.state("p3").forgotten) == {incarnation}, "p2 is down, and has not reported"
    world.boot("p2")
    world.run(12 * SECOND)
    assert world.state("p3").forgotten == {}


def test_P62_two_members_with_lost_promises_do_not_recover_from_each_other() -> None:
    world = created(count=5)
    _first, second, third = sorted(world.states())
    copies = {peer: dict(world.machines[peer].rows) for peer in (second, third)}
    world.run(12 * SECOND)
    for peer, copy in copies.items():
        disowned(world, peer, copy)
    world.run(20 * SECOND)
    assert world.syncing() == set()
    assert world.state(second).forgotten
    assert world.state(third).forgotten
    assert world.events("promises recovered") == []


def test_P62_two_wiped_nodes_of_three_keep_syncing_until_one_is_retired() -> None:
    """What the two nodes decided together is lost, and the remaining node cannot vouch for it."""
    world = created(rf=1)
    for peer in ("p2", "p3"):
        world.crash(peer)
        world.machines[peer].rows.clear()
    world.run(SECOND)
    for peer in ("p2", "p3"):
        world.boot(peer)
    world.run(20 * SECOND)
    assert world.syncing() == {"p2", "p3"}
    assert world.retire("p1", "p3").problem is None
    world.run(12 * SECOND)
    assert world.syncing() == set()
    assert set(world.halted) == {"p3"}


def test_single_replica_database_serves_in_a_new_life() -> None:
    world = created(rf=1)
    (host,) = world.states()
    copy = dict(world.machines[host].rows)
    world.run(12 * SECOND)
    request = world.query(host)
    world.run(3 * SECOND)
    assert world.problem(request) is None
    disowned(world, host, copy)
    world.run(8 * SECOND)
    assert world.events("promises recovered") == [host]
    request = world.query(host)
    world.run(12 * SECOND)
    assert world.problem(request) is None
    assert set(world.states().values()) == {"hibernating"}
    assert len(world.roots()) == 1


def test_P71_rollback_of_a_sole_replica_stops_its_node_even_if_it_never_slept() -> None:
    world = created(rf=1)
    (host,) = world.states()
    copy = dict(world.machines[host].rows)
    for _ in range(8):
        world.query(host)
        world.run(SECOND)
    assert world.events("hibernated") == []
    restored(world, host, copy)
    world.run(8 * SECOND)
    assert set(world.halted) == {host}


def test_P62_P5_sole_member_in_a_new_life_writes_above_any_version_that_it_lost() -> None:
    """No node knows what the member wrote after the backup. The same epochs occur again, and must
    not be confused with the old ones."""
    world = created(rf=1)
    (host,) = world.states()
    copy = dict(world.machines[host].rows)
    world.run(12 * SECOND)
    world.lose = lambda _from, _to, message: isinstance(message, RecordUpdate)
    request = world.query(host)
    world.run(SECOND)
    assert world.problem(request) is None
    (lost,) = world.state(host).records.values()
    disowned(world, host, copy)
    world.lose = lambda _from, _to, _message: False
    world.run(8 * SECOND)
    request = world.query(host)
    world.run(2 * SECOND)
    assert world.problem(request) is None
    (record,) = world.state(host).records.values()
    assert record.phase == lost.phase == "active"
    assert record.generation == lost.generation
    assert record.version[:2] > lost.version[:2]  # The store ids must not decide the order.


def test_P62_P5_own_newer_record_reveals_a_rollback_that_heartbeats_missed() -> None:
    world = created(rf=1)
    (host,) = world.states()
    copy = dict(world.machines[host].rows)
    world.run(12 * SECOND)
    request = world.query(host)
    world.run(SECOND)
    assert world.problem(request) is None
    world.lose = lambda _from, to, message: to == host and isinstance(message, RollbackNotice)
    restored(world, host, copy)
    for machine in world.machines.values():
        if machine.peer != host and machine.node is not None:
            nodes = machine.node.state.nodes
            nodes[host] = evolve(nodes[host], promised=0, process="", store="")
    world.run(3 * SECOND)
    assert set(world.halted) == {host}


def test_wiped_node_returns_with_a_higher_life_and_a_new_store_id() -> None:
    world = created(rf=1)
    for name in ("one", "two", "three"):
        world.query("p1", name)
        world.run(SECOND)
    before = identity(world, "p1")
    assert before.created >= 3
    world.crash("p1")
    world.machines["p1"].rows.clear()
    world.run(SECOND)
    world.boot("p1")
    world.run(7 * SECOND)
    after = identity(world, "p1")
    assert after.life > before.life
    assert after.store != before.store
    for peer in ("p2", "p3"):
        assert (world.state(peer).nodes["p1"].life, world.state(peer).nodes["p1"].store) == (
            after.life,
            after.store,
        )
    minted = world.incarnations()
    world.query("p1", "four")
    world.run(2 * SECOND)
    (new,) = world.incarnations() - minted
    assert not new.startswith(before.store)


def test_store_copied_from_another_peer_gets_a_new_id() -> None:
    world = created()
    world.crash("p3")
    world.machines["p3"].rows = dict(world.machines["p2"].rows)
    world.boot("p3")
    world.run(8 * SECOND)
    assert identity(world, "p3").store != identity(world, "p2").store
    assert world.syncing() == set()


def test_P62_late_heartbeat_does_not_trigger_a_rollback() -> None:
    world = created()
    old: list[Heartbeat] = []

    def keep(sender: str, _to: str, message: Any) -> bool:
        if sender == "p3" and isinstance(message, Heartbeat):
            old.append(message)
        return False

    world.lose = keep
    slept_and_woken(world)
    world.deliver("p3", "p1", old[0])
    world.run(3 * SECOND)
    assert world.events("store rolled back") == []


def test_P62_peers_detect_a_rollback_even_after_their_own_restarts() -> None:
    world = created()
    copy = dict(world.machines["p3"].rows)
    slept_and_woken(world)
    world.run(2 * SECOND)
    for peer in ("p1", "p2", "p3"):
        world.crash(peer)
    world.machines["p3"].rows = dict(copy)
    for peer in ("p1", "p2", "p3"):
        world.boot(peer)
    world.run(12 * SECOND)
    assert set(world.halted) == {"p3"}
    assert set(world.states().values()) <= {"active", "idle", "hibernating"}


def test_P71_majority_serves_after_a_power_cut_although_a_witness_stays_down() -> None:
    world = created()
    for peer in ("p1", "p2", "p3"):
        world.crash(peer)
    for peer in ("p1", "p2"):
        world.boot(peer)
    request = world.query("p1")
    world.run(WITNESS_WINDOW + 2 * SECOND)
    assert world.problem(request) is None
    assert world.halted == {}


def test_P71_unfinished_repair_of_an_earlier_release_stops_the_node() -> None:
    world = created()
    (incarnation,) = world.incarnations()
    mark = f"rolledback/{incarnation}", codec.encode(RolledBack(incarnation))
    rows = (*world.machines["p3"].rows.items(), mark)
    effects = Node(world.state("p3").config).step(ip.Boot(0, b"." * 32, rows))
    assert [action.rolled_back for action in effects.actions if isinstance(action, Halt)] == [True]


def test_P71_wake_by_a_returning_witness_starts_no_replica_before_its_check() -> None:
    world = created()
    world.run(12 * SECOND)
    copy = dict(world.machines["p3"].rows)
    world.crash("p2")
    world.query("p1")
    world.run(30 * SECOND)
    world.cut = {("p1", "p3"), ("p3", "p1")}
    restored(world, "p3", copy)
    world.boot("p2")
    world.run(2 * WITNESS_WINDOW)
    world.cut.clear()
    world.lose = lambda _from, _to, message: isinstance(message, RollbackNotice)
    world.query("p1")
    world.run(SECOND)
    assert world.state("p3").queued_starts == world.incarnations()
    world.lose = lambda _from, _to, _message: False
    world.run(2 * SECOND)
    assert set(world.halted) == {"p3"}


# --- two processes --------------------------------------------------------------------------------


@pytest.mark.parametrize("copied", [True, False])
def test_P63_two_processes_under_one_peer_id_both_stop(copied: bool) -> None:
    """Neither process receives messages from the other, so their peers have to notify them."""
    world = created()
    twin = world.twin("p2", copied)
    world.run(8 * SECOND)
    assert set(world.halted) == {"p2", twin}
    assert all(
        "another process runs under peer id p2" in reason for reason in world.halted.values()
    )


def test_P63_restarted_node_is_not_taken_for_a_twin_despite_late_heartbeats() -> None:
    world = created()
    old: list[Heartbeat] = []

    def keep(sender: str, _to: str, message: Any) -> bool:
        if sender == "p2" and isinstance(message, Heartbeat):
            old.append(message)
        return False

    world.lose = keep
    world.run(5 * SECOND)
    world.crash("p2")
    world.boot("p2")
    world.run(2 * SECOND)
    for beat in (*old, *reversed(old)):
        world.step("p1", ip.Received, sender="p2", message=beat)
        world.step("p3", ip.Received, sender="p2", message=beat)
        world.run(SECOND)
    assert world.state("p2").twin, "p2 was notified of its predecessor"
    assert world.halted == {}


def test_P63_resumed_process_halts_together_with_its_successor() -> None:
    world = created()
    world.run(SECOND)
    paused, world.machines["p2"].node = world.machines["p2"].node, None
    world.run(3 * SECOND)
    twin = world.twin("p2", copied=True)
    world.run(5 * SECOND)
    assert world.halted == {}
    world.machines["p2"].node = paused
    world.run(8 * SECOND)
    assert set(world.halted) == {"p2", twin}


# --- the guards, disabled --------------------------------------------------------------------------


def test_P62_injected_bug_is_detected_when_rollback_notices_are_ignored(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(_MESSAGES, RollbackNotice, lambda *_: None)
    for proof in (
        test_P62_lost_store_takes_a_new_id_and_recovers_its_promises,
        test_wiped_node_returns_with_a_higher_life_and_a_new_store_id,
    ):
        with pytest.raises((AssertionError, KeyError)):
            proof()


@pytest.mark.slow
def test_P62_tests_fail_if_a_member_with_lost_promises_may_promise_at_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(rollback, "may_promise", lambda *_: True)
    for proof in (
        test_P62_epoch_promised_by_a_lost_store_is_not_promised_again,
        test_P62_P6_promise_from_a_lost_store_is_not_honoured,
    ):
        with pytest.raises(AssertionError):
            proof()


@pytest.mark.slow
def test_P62_injected_bug_is_detected_when_a_member_reports_promises_that_it_lost(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    recall = rollback.on_lost_promises_request

    def responds_anyway(turn: Turn, sender: str, message: LostPromisesRequest) -> None:
        with monkeypatch.context() as patch:
            patch.setattr(rollback, "may_promise", lambda *_: True)
            recall(turn, sender, message)

    monkeypatch.setitem(_MESSAGES, LostPromisesRequest, responds_anyway)
    with pytest.raises(AssertionError):
        test_P62_two_members_with_lost_promises_do_not_recover_from_each_other()


def test_P62_injected_bug_is_detected_when_peer_progress_is_not_durable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    write = Turn.write
    monkeypatch.setattr(
        Turn,
        "write",
        lambda turn, key, row: None if key.startswith("known/") else write(turn, key, row),
    )
    with pytest.raises(AssertionError):
        test_P62_peers_detect_a_rollback_even_after_their_own_restarts()


def test_P63_injected_bug_is_detected_when_twin_notices_are_ignored(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(_MESSAGES, Twin, lambda *_: None)
    with pytest.raises(AssertionError):
        test_P63_two_processes_under_one_peer_id_both_stop(True)


def test_P63_injected_bug_is_detected_when_any_twin_notice_halts_a_process(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    hasty = twins.on_twin
    monkeypatch.setitem(
        _MESSAGES,
        Twin,
        lambda turn, sender, message: hasty(turn, sender, evolve(message, twin=turn.state.process)),
    )
    with pytest.raises(AssertionError):
        test_P63_restarted_node_is_not_taken_for_a_twin_despite_late_heartbeats()


def test_P62_new_store_life_is_durable_even_without_databases() -> None:
    world = Several(3, 1)
    world.run(2 * SECOND)
    world.step("p1", ip.Received, sender="p2", message=RollbackNotice("", 2, "", 0))
    assert identity(world, "p1").life == 3


def test_P62_new_life_aborts_the_creation_that_the_node_coordinates() -> None:
    """The deadlines of the creation end with it, and the new store counts its creations from
    zero."""
    world = created(1)
    world.lose = lambda _sender, _to, _message: True
    world.query("p1", "orders")
    state = world.state("p1")
    assert state.creations
    world.step("p1", ip.Received, sender="p2", message=RollbackNotice("", state.life + 1, "", 0))
    assert not state.creations
    assert (state.created, state.trail) == (0, ())
    world.run(20 * SECOND)
