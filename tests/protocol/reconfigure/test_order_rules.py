"""How an operator's restore or recovery gets to its coordinator and is answered, and how a recovery
goes on without a majority (P68). The operator is at p5, which is no member."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire.records import Generation, Position, Receipt, Record, Seal, Version
from tests.protocol.driver import Output, ScriptedNode
from tests.protocol.reconfigure.states import (
    EARLIER,
    END,
    OPERATOR,
    RESTORE,
    members_promise,
    members_stop,
    nodes_accept,
    nodes_prefetch,
    order_arrives,
    preparing,
    promising,
    store_is_lost,
    successor,
    token,
)
from tests.protocol.samples import DATABASE, EPOCH, record
from tests.protocol.states import hibernating_member, ready_node

RECOVERY = ms.Goal(key="recovery", recovers=True)
RESTORED = successor(receipts=(Receipt(RESTORE.key, 2, EARLIER.position, END.position),))
CHECK = ms.RestoreCheck(DATABASE, RESTORE.key, until=77, working=False)
FAILURE = ms.RestoreFailed(DATABASE, RESTORE.key, "rejected", "nothing was changed")
UNPLACED = record(members=(), version=Version(1, 1, 0, "p3"))
"""The record of a database in a restored cluster, whose founder is p3."""


def restore(node: ScriptedNode, *, key: str = RESTORE.key, **fields: Any) -> Output:
    return node.step(ip.Restore, OPERATOR, DATABASE, EARLIER, key, **fields)


def recover(node: ScriptedNode, **fields: Any) -> Output:
    return node.step(ip.Recover, OPERATOR, DATABASE, RECOVERY.key, **fields)


def retire(node: ScriptedNode, *peers: str) -> None:
    for peer in peers:
        node.peer_goes_down(peer)
        node.step(ip.Retire, OPERATOR, peer, force="lose-writes")
        assert peer in node.state.retired


def node_with_a_waiting_operator() -> ScriptedNode:
    node = ready_node("p5", record())
    assert restore(node).messages == [("p1", ms.RestoreRequest(DATABASE, RESTORE))]
    return node


def recovery_that_has_fenced() -> ScriptedNode:
    """Return p1, which recovers the database because p2 has lost its log and p3 is retired."""
    node = hibernating_member("p1", record(seal=Seal(EPOCH, END.index)))
    retire(node, "p3")
    order_arrives(node, RECOVERY)
    effects = nodes_prefetch(node, "p2", has_log=False) + node.advance(limits.RECONFIGURE_REPEAT)
    assert not effects.sent(ms.FenceRequest), "the new member has not offered its address yet"
    assert nodes_prefetch(node, "p4", "p5").recipients(ms.FenceRequest) == ["p2"]
    return node


# --- the operator's node --------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("stored", "key", "problem"),
    [
        ([], "key", "no-such-database"),
        ([record()], "", "bad-request"),
        ([record(phase="quarantined")], "key", "bad-request"),
        ([UNPLACED], "key", "busy"),
        ([RESTORED], RESTORE.key, None),
    ],
)
def test_impossible_or_repeated_restore_is_answered_at_once(
    stored: list[Record], key: str, problem: str | None
) -> None:
    effects = restore(ready_node("p5", *stored), key=key)
    assert effects.action(fx.Answer).problem == problem
    assert not effects.messages


@pytest.mark.parametrize(
    ("unless_after", "result"),
    [(None, "it is restored to 1.20"), (Position(1, 39), "it is not restored")],
)
def test_operator_gets_the_result_from_the_receipt(
    unless_after: Position | None, result: str
) -> None:
    node = ready_node("p5", record())
    restore(node, unless_after=unless_after)
    other = Receipt("other", 2, END.position, END.position)
    published = evolve(RESTORED, receipts=(other, *RESTORED.receipts))
    effects = node.receive(ms.RecordUpdate(published), sender="p1")
    effects += node.advance(limits.DROP_REPEAT)
    assert effects.action(fx.Answer).detail.startswith(result)


def test_operator_of_a_recovery_is_warned_of_lost_writes() -> None:
    receipt = Receipt(RECOVERY.key, 2, END.position, END.position)
    answer = recover(ready_node("p5", successor(receipts=(receipt,)))).action(fx.Answer)
    assert answer.detail == "it continues from 1.40; any write after that position is lost"


def test_order_goes_to_one_live_member_after_another() -> None:
    node = ready_node("p5", record())
    node.peer_goes_down("p1")
    effects = restore(node) + node.advance(limits.DROP_TRIES * limits.DROP_REPEAT)
    assert effects.recipients(ms.RestoreRequest) == ["p2"] * limits.DROP_TRIES + ["p3"]


@pytest.mark.parametrize("working", [True, False])
def test_no_confirmation_outlasts_the_wait_of_the_operator(working: bool) -> None:
    """The restore could otherwise take effect after its timeout. Progress extends the wait."""
    node = node_with_a_waiting_operator()
    node.advance(limits.RESTORE_DEADLINE - limits.DROP_FRESH)
    assert node.receive(CHECK, sender="p1").sent_one(ms.RestoreRequest).until == CHECK.until
    node.advance(1)
    assert bool(node.receive(evolve(CHECK, working=working), sender="p1").messages) == working
    problems = [answer.problem for answer in node.advance(limits.DROP_FRESH).actions(fx.Answer)]
    assert problems == ([] if working else ["members-unheard"])


@pytest.mark.parametrize(
    ("coordinators", "problem"), [(["p1"], "rejected"), (["p1", "p2"], "members-unheard")]
)
def test_failure_is_reported_as_certain_only_if_no_other_coordinator_may_act(
    coordinators: list[str], problem: str | None
) -> None:
    node = node_with_a_waiting_operator()
    for coordinator in coordinators:
        node.receive(CHECK, sender=coordinator)
    effects = node.receive(FAILURE, sender="p1") + node.receive(CHECK, sender="p3")
    effects += node.advance(limits.DROP_FRESH - 1)
    assert not effects.actions(fx.Answer) + effects.sent(ms.RestoreRequest)
    assert node.advance(1).action(fx.Answer).problem == problem


def test_operator_gets_a_timeout_if_all_members_are_down() -> None:
    node = ready_node("p5", record())
    for peer in record().peers:
        node.peer_goes_down(peer)
    effects = restore(node) + node.advance(limits.RESTORE_DEADLINE)
    assert effects.action(fx.Answer).problem == "members-unheard"


def test_operator_learns_that_the_database_was_dropped_meanwhile() -> None:
    node = node_with_a_waiting_operator()
    node.receive(ms.Dropped(DATABASE), sender="p1")
    assert node.advance(limits.DROP_REPEAT).action(fx.Answer).problem == "no-such-database"


@pytest.mark.parametrize(
    ("stored", "retired", "recoverer"),
    [
        (record(members=("p3", "p2", "p4")), (), "p2"),
        (record(), ("p1",), "p2"),
        (record(members=("p1",)), ("p1",), "p2"),
        (UNPLACED, (), "p3"),
        (UNPLACED, ("p3",), "p1"),
    ],
)
def test_P68_recovery_goes_to_the_one_node_that_may_coordinate_it(
    stored: Record, retired: tuple[str, ...], recoverer: str
) -> None:
    node = ready_node("p5", stored)
    retire(node, *retired)
    assert recover(node).recipients(ms.RestoreRequest) == [recoverer]


def test_P68_recovery_is_rejected_while_a_member_is_down_and_not_retired() -> None:
    node = ready_node("p5", record())
    node.peer_goes_down("p3")
    assert recover(node).action(fx.Answer).problem == "members-unheard"


def test_P68_record_from_the_bucket_is_spread_unless_its_name_is_taken() -> None:
    assert recover(ready_node("p5"), record=record()).sent(ms.RecordUpdate)
    assert recover(ready_node("p5", record()), record=record()).sent(ms.RestoreRequest)
    node = ready_node("p5", record(incarnation="s2-2-00"))
    assert recover(node, record=record()).action(fx.Answer).problem == "exists"
    assert DATABASE not in node.state.records


# --- the coordinator ------------------------------------------------------------------------------


@pytest.mark.parametrize("remaining", [0, limits.DROP_FRESH + 1])
def test_coordinator_begins_nothing_without_a_current_confirmation(remaining: int) -> None:
    """A time too far ahead was read from the clock of an earlier boot."""
    node = hibernating_member("p1")
    effects = node.receive(ms.RestoreRequest(DATABASE, RESTORE, node.now + remaining), sender="p5")
    assert effects.messages == [("p5", evolve(CHECK, until=node.now + limits.DROP_FRESH))]


@pytest.mark.parametrize(
    ("key", "progress", "working"),
    [(RESTORE.key, True, True), (RESTORE.key, False, False), ("other", True, False)],
)
def test_only_progress_with_its_own_order_keeps_an_operator_waiting(
    key: str, progress: bool, working: bool
) -> None:
    node = preparing()
    if progress:
        node.receive(ms.Reconfiguring(DATABASE, token(node)), sender="p2")
    effects = node.receive(ms.RestoreRequest(DATABASE, evolve(RESTORE, key=key)), sender="p5")
    assert effects.sent_one(ms.RestoreCheck).working == working


def test_late_order_with_a_receipt_is_not_done_twice() -> None:
    """The second restore would discard the writes since the first."""
    effects = order_arrives(hibernating_member("p1", RESTORED))
    assert effects.sent_one(ms.ReplicaStatus).record == RESTORED
    assert not effects.sent(ms.PrefetchRequest)


def test_node_without_a_replica_sends_its_record_to_the_operators_node() -> None:
    assert order_arrives(ready_node("p4", record())).recipients(ms.ReplicaStatus) == ["p5"]


def test_P68_no_second_recovery_begins_on_any_node() -> None:
    """A recovery has no epoch, so nothing else keeps two of them from publishing two successors."""
    assert order_arrives(hibernating_member("p2"), RECOVERY).is_empty
    assert order_arrives(preparing(goal=RECOVERY), evolve(RECOVERY, key="other")).is_empty
    assert order_arrives(preparing(), RECOVERY).sent(ms.PrefetchRequest)


def test_P68_epoch_of_a_restore_does_not_advance_the_recovery_that_has_replaced_it() -> None:
    """The recovery has not checked yet that the majority is lost."""
    node = promising()
    order_arrives(node, RECOVERY)
    assert not members_promise(node, "p2", "p3").sent(ms.FenceRequest)


def test_P61_syncing_node_begins_no_recovery() -> None:
    node = hibernating_member("p1")
    store_is_lost(node, syncs=False)
    assert order_arrives(node, RECOVERY).is_empty


def test_P68_recovery_is_rejected_if_a_majority_has_the_data() -> None:
    node = preparing(goal=RECOVERY)
    nodes_prefetch(node, "p2")
    effects = nodes_prefetch(node, "p3", has_log=False)
    assert effects.sent_one(ms.RestoreFailed).problem == "bad-request"
    assert not node.record.fenced


def test_P68_recovery_does_not_fence_without_a_member_that_has_gone_down() -> None:
    """That member may have the newest writes, or be part of a majority."""
    node = preparing(goal=RECOVERY)
    node.peer_goes_down("p3")
    nodes_prefetch(node, "p2", has_log=False)
    node.advance(limits.RECONFIGURE_REPEAT)
    assert not node.record.fenced


def test_P68_recovery_without_spare_nodes_keeps_each_survivor_once() -> None:
    """The members fetch the origin even if it is evicted, because they run the database next."""
    node = hibernating_member("p1", record(generation=Generation(1, EARLIER, evicted=True)))
    retire(node, "p3")
    for peer in ("p4", "p5"):
        node.receive_heartbeat(peer, decommissioning=True)
    order_arrives(node, RECOVERY)
    assert nodes_prefetch(node, "p2", has_log=False).sent_one(ms.FenceRequest).links
    chosen = members_stop(node, "p1", "p2").sent_one(ms.AcceptRequest).successor
    assert chosen.peers == ("p1", "p2")


def test_P68_recovery_waits_for_every_log_and_outbids_every_promise() -> None:
    """Even a member that does not count for a majority may have the newest log."""
    node = recovery_that_has_fenced()
    effects = members_stop(node, "p1", end=END._replace(index=30))
    assert not (effects + node.advance(limits.RECONFIGURE_REPEAT)).sent(ms.AcceptRequest)
    effects = members_stop(node, "p2", has_log=False, promised=EPOCH + 4)
    chosen = effects.sent_one(ms.AcceptRequest).successor
    assert (chosen.generation.origin.position, chosen.version.epoch) == (END.position, EPOCH + 5)
    assert len(chosen.members) == 3

    # The retired member may still run, and answer reads until its lease ends.
    assert not nodes_accept(node, "p1", "p2", accepted=False).sent(ms.RecordUpdate)
    effects = node.advance(limits.LEASE)
    assert effects.sent_one(ms.RecordUpdate).record == node.record == chosen
    assert not effects.actions(fx.Halt)


def test_P68_recovery_without_any_copy_fails_instead_of_publishing_an_empty_database() -> None:
    effects = members_stop(recovery_that_has_fenced(), "p1", "p2", has_log=False, end=None)
    assert effects.sent_one(ms.RestoreFailed).problem == "rejected"
    assert not effects.sent(ms.AcceptRequest)


def test_P68_rejected_recovery_requests_no_epoch() -> None:
    node = recovery_that_has_fenced()
    assert not members_stop(node, "p1", "p2", rejected=True).sent(ms.PromiseRequest)
    assert DATABASE not in node.state.reconfigurations


def test_P68_recovery_fails_if_no_node_can_host_the_database() -> None:
    node = ready_node("p3", UNPLACED)
    node.step(ip.DiskChanged, short=False, spare=0)
    order_arrives(node, evolve(RECOVERY, bucket=END.position))
    effects = nodes_prefetch(node, "p1", "p2", "p4", "p5", error="it takes no new replica")
    assert effects.sent_one(ms.RestoreFailed).detail == "no node can host it"


def test_P68_database_without_members_is_recovered_from_the_bucket_onto_nodes_that_stay() -> None:
    node = ready_node("p3", UNPLACED)
    node.receive_heartbeat("p1", decommissioning=True)
    node.peer_goes_down("p2")
    order_arrives(node, evolve(RECOVERY, bucket=END.position))
    chosen = nodes_prefetch(node, "p4", "p5", has_log=False).sent_one(ms.AcceptRequest).successor
    assert sorted(chosen.peers) == ["p3", "p4", "p5"]
    assert chosen.generation.origin.position == END.position
