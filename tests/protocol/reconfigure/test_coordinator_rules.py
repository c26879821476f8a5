"""How the coordinator p1 ends a generation and publishes the next one (H4, H6).

The goal is a restore that an operator has ordered at p5, unless a test gives another one. The
coordinator treats a goal alike wherever it comes from, so changes of members arrive that way too.
"""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import (
    Generation,
    LogEnd,
    Origin,
    Position,
    Preference,
    Record,
    Seal,
    Stamp,
)
from tests.protocol.driver import Output, ScriptedNode
from tests.protocol.drop.states import member_that_prepared_a_drop
from tests.protocol.reconfigure.states import (
    EARLIER,
    END,
    FENCED,
    NEXT_EPOCH,
    OPERATOR,
    RESTORE,
    accepting,
    fencing,
    five_members,
    log_report,
    members_promise,
    members_stop,
    nodes_accept,
    nodes_prefetch,
    offer,
    order_arrives,
    preparing,
    promising,
    store_is_lost,
    successor,
    token,
)
from tests.protocol.samples import DATABASE, EPOCH, MEMBERS, NODES, record
from tests.protocol.states import hibernating_member, serving_member

REPEAT = limits.RECONFIGURE_REPEAT
SEAL = Seal(EPOCH, END.index)
P4_FOR_P3 = ms.Goal(members=("p1", "p2", "p4"))


def waiting_for_the_lease_of_p3() -> tuple[ScriptedNode, str]:
    """Return p1, whose successor a majority has just accepted although p3 has not stopped, and the
    token of the fence."""
    node = fencing()
    fence_token = token(node)
    members_stop(node, "p1", "p2")
    node.advance(REPEAT)
    assert not nodes_accept(node, "p1", "p2").sent(ms.RecordUpdate)
    return node, fence_token


# --- the beginning --------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "stored",
    [FENCED, record(phase="quarantined"), record(members=("p2", "p3"), candidates=("p1",))],
    ids=["fenced", "quarantined", "a candidate"],
)
def test_only_a_joined_member_of_a_running_generation_begins(stored: Record) -> None:
    assert not order_arrives(hibernating_member("p1", stored)).sent(ms.PrefetchRequest)


def test_member_that_reaches_no_majority_does_not_begin() -> None:
    node = hibernating_member("p1")
    node.peer_goes_down("p2")
    node.peer_goes_down("p3")
    assert not order_arrives(node).sent(ms.PrefetchRequest)


def test_P66_member_that_has_prepared_a_drop_does_not_begin() -> None:
    assert not order_arrives(member_that_prepared_a_drop("p2")).sent(ms.PrefetchRequest)


def test_second_order_does_not_replace_a_running_one() -> None:
    assert order_arrives(preparing(), ms.Goal(origin=EARLIER, key="other")).is_empty


@pytest.mark.parametrize(
    ("stored", "members", "begins"),
    [
        (record(), ("p1", "p4", "p5"), False),
        (five_members(), MEMBERS, True),
        (record(members=("p1", "p2"), preference=Preference(replicas=2)), ("p1",), True),
    ],
)
def test_change_removes_one_member_or_at_most_a_minority(
    stored: Record, members: tuple[str, ...], begins: bool
) -> None:
    effects = order_arrives(hibernating_member("p1", stored), ms.Goal(members=members))
    assert bool(effects.sent(ms.PrefetchRequest)) == begins


# --- the prefetch ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("goal", "generation"),
    [
        (RESTORE, Generation(2, EARLIER)),
        (P4_FOR_P3, Generation(2, Origin(DATABASE, Position(1, SEAL.applied)))),
        (ms.Goal(), None),
        (ms.Goal(members=MEMBERS, evict=True), None),
    ],
)
def test_H6_nodes_fetch_the_expected_origin_before_the_fence(
    goal: ms.Goal, generation: Generation | None
) -> None:
    effects = order_arrives(hibernating_member("p1", record(seal=SEAL)), goal)
    assert effects.sent_one(ms.PrefetchRequest).generation == generation


@pytest.mark.parametrize("is_sealed", [False, True])
def test_H6_new_member_of_a_generation_that_has_never_run_prefetches_its_origin(
    is_sealed: bool,
) -> None:
    """No history may have the generation's own first position yet."""
    first = successor()
    seal = Seal(first.version.epoch, first.generation.index) if is_sealed else None
    node = hibernating_member("p1", record())
    node.receive(ms.RecordUpdate(evolve(first, seal=seal)), sender="p2")
    request = order_arrives(node, P4_FOR_P3).sent_one(ms.PrefetchRequest)
    assert request.generation == first.generation


def test_H6_new_member_of_an_awake_database_prefetches_up_to_the_applied_index() -> None:
    node = serving_member("p1")
    node.advance(node.config.hibernation_timeout)
    node.probe_returns(applied=9)
    request = order_arrives(node, P4_FOR_P3).sent_one(ms.PrefetchRequest)
    assert request.generation == Generation(2, Origin(DATABASE, Position(1, 9)))


@pytest.mark.parametrize(
    ("response", "problem"),
    [({"error": "disk full"}, "rejected"), ({"has_log": False}, "members-unheard")],
)
def test_generation_is_not_fenced_unless_a_majority_can_finish(
    response: dict[str, Any], problem: str | None
) -> None:
    """The fence is never taken back, so the database would serve nobody until an operator acts."""
    node = preparing()
    assert not nodes_prefetch(node, "p1").sent(ms.RestoreFailed)
    effects = nodes_prefetch(node, "p2", "p3", **response)
    assert effects.sent_one(ms.RestoreFailed).problem == problem
    assert not (effects + node.advance(REPEAT)).sent(ms.PromiseRequest)


@pytest.mark.parametrize(("responding", "proceeds"), [(("p1", "p2"), True), (("p1",), False)])
def test_restore_goes_on_without_a_slow_minority(
    responding: tuple[str, ...], proceeds: bool
) -> None:
    node = preparing()
    assert not nodes_prefetch(node, *responding).sent(ms.PromiseRequest)
    effects = node.advance(REPEAT)
    assert bool(effects.sent(ms.PromiseRequest)) == proceeds
    assert not effects.sent(ms.RestoreFailed)


@pytest.mark.parametrize(
    ("members", "down", "failing", "proceeds"),
    [
        pytest.param(("p1", "p2", "p4"), "p3", "", True, id="all have a copy"),
        pytest.param(("p1", "p2", "p4"), "p3", "p4", False, id="the new member has none"),
        pytest.param(("p1", "p2", "p3", "p4"), "", "p3", False, id="a live member has none"),
        pytest.param(("p1", "p2", "p3", "p4"), "p4", "", False, id="the new member is down"),
        pytest.param(("p1", "p2", "p3", "p4"), "p3", "", True, id="an old member is down"),
        pytest.param(("p1", "p2", "p4"), "p2", "", False, id="a live member would leave then"),
    ],
)
def test_change_of_members_never_reduces_the_number_of_copies(
    members: tuple[str, ...], down: str, failing: str, proceeds: bool
) -> None:
    node = preparing(goal=ms.Goal(members=members))
    effects = node.peer_goes_down(down) if down else Output()
    for peer in sorted({*MEMBERS, *members} - {down}):
        effects += nodes_prefetch(node, peer, error="disk full" if peer == failing else "")
    assert bool(effects.sent(ms.PromiseRequest)) == proceeds


@pytest.mark.parametrize(
    ("seal", "awake", "proceeds"), [(SEAL, False, True), (SEAL, True, False), (None, False, False)]
)
def test_three_of_five_members_suffice_only_for_a_sealed_sleep(
    seal: Seal | None, awake: bool, proceeds: bool
) -> None:
    """Otherwise two members may have lost their votes, and the other two be a Raft quorum."""
    node = preparing(five_members(seal=seal))
    nodes_prefetch(node, *MEMBERS, awake=awake)
    assert bool(node.advance(REPEAT).sent(ms.PromiseRequest)) == proceeds


def test_three_of_five_members_suffice_for_a_generation_that_has_never_run() -> None:
    node = hibernating_member("p1", five_members())
    node.receive(ms.RecordUpdate(successor(*map(offer, NODES))), sender="p2")
    order_arrives(node)
    nodes_prefetch(node, *MEMBERS)
    assert node.advance(REPEAT).sent(ms.PromiseRequest)


@pytest.mark.parametrize(
    ("goal", "response", "proceeds"),
    [
        (RESTORE, {}, True),
        (ms.Goal(members=MEMBERS), {}, False),
        (ms.Goal(members=MEMBERS), {"offer": offer("p3", host="new")}, True),
        (ms.Goal(members=MEMBERS), {"offer": offer("p3", host="new"), "has_log": False}, False),
    ],
)
def test_P79_awake_database_is_stopped_only_for_a_restore_or_a_moved_log(
    goal: ms.Goal, response: dict[str, Any], proceeds: bool
) -> None:
    """The coordinator waits for p3, because a member that has moved is the last to respond."""
    node = preparing(goal=goal)
    effects = nodes_prefetch(node, "p1", "p2", awake=True) + node.advance(REPEAT)
    effects += nodes_prefetch(node, "p3", **response)
    assert bool(effects.sent(ms.PromiseRequest)) == proceeds
    assert (DATABASE in node.state.reconfigurations) == proceeds


def test_eviction_does_not_stop_an_awake_database_for_a_moved_member() -> None:
    node = preparing(goal=ms.Goal(evict=True))
    effects = nodes_prefetch(node, "p2", awake=True)
    effects += nodes_prefetch(node, "p3", offer=offer("p3", host="new"))
    assert not effects.sent(ms.PromiseRequest)


# --- the epoch and the fence ----------------------------------------------------------------------


@pytest.mark.parametrize(("goal", "links"), [(ms.Goal(), True), (ms.Goal(evict=True), False)])
def test_H7_fence_has_the_members_link_their_origin_unless_it_stays_in_the_bucket(
    goal: ms.Goal, links: bool
) -> None:
    node = preparing(goal=goal)
    nodes_prefetch(node, "p2", "p3")
    assert members_promise(node, "p2", "p3").sent_one(ms.FenceRequest).links == links


@pytest.mark.parametrize(("goal", "fences"), [(RESTORE, True), (P4_FOR_P3, False)])
def test_wake_before_the_epoch_ends_a_repair_but_not_a_restore(goal: ms.Goal, fences: bool) -> None:
    node = promising(goal=goal)
    members_promise(node, "p2", "p3", ready=True)
    assert node.record.fenced == fences
    assert (DATABASE in node.state.reconfigurations) == fences


def test_epoch_that_no_majority_grants_is_followed_by_the_next() -> None:
    effects = promising().advance(limits.PROMISE_WINDOW + REPEAT)
    assert effects.sent_one(ms.PromiseRequest).epoch == NEXT_EPOCH + 1


def test_restore_whose_operator_has_left_requests_no_epoch() -> None:
    """The operator may have got a timeout, and may have let clients write since."""
    node = preparing()
    node.advance(limits.DROP_FRESH + 1)
    assert not nodes_prefetch(node, "p2", "p3", "p1").sent(ms.PromiseRequest)
    assert DATABASE not in node.state.reconfigurations


@pytest.mark.parametrize("confirmed", [True, False])
def test_generation_is_fenced_only_while_the_operator_waits(confirmed: bool) -> None:
    node = promising()
    node.advance(limits.DROP_FRESH)
    if confirmed:
        order_arrives(node)
    node.advance(1)
    assert bool(members_promise(node, "p2", "p3").sent(ms.FenceRequest)) == confirmed


def test_restore_whose_operator_leaves_after_the_fence_keeps_the_contents() -> None:
    """The reconfiguration has to be finished all the same, even if that takes another epoch."""
    node = fencing()
    node.advance(limits.DROP_FRESH + 1)
    members_stop(node, "p2", "p3", "p1", rejected=True)
    members_promise(node, "p2", "p3")
    chosen = members_stop(node, *MEMBERS).sent_one(ms.AcceptRequest).successor
    assert (chosen.generation.origin.position, chosen.receipts) == (END.position, ())


# --- choosing -------------------------------------------------------------------------------------


def test_H4_successor_follows_the_newest_log_which_is_fetched_first() -> None:
    node = fencing(goal=P4_FOR_P3)
    members_stop(node, "p1")
    members_stop(node, "p2", has_log=False, end=None)
    effects = members_stop(node, "p3", end=LogEnd(1, 3, 39))
    request = effects.sent_one(ms.AcceptRequest)
    assert request.successor.generation.origin == Origin(DATABASE, Position(1, 39), term=3)
    assert request.successor.members == tuple(map(offer, P4_FOR_P3.members))
    assert (request.epoch, request.successor.version.epoch) == (NEXT_EPOCH, NEXT_EPOCH)
    assert request.sources[0] == "p3"
    assert effects.recipients(ms.AcceptRequest) == ["p2", "p3", "p4"]


def test_H4_accepted_successor_is_proposed_instead_of_the_goal() -> None:
    """Another coordinator may have published it already."""
    node = fencing(goal=P4_FOR_P3)
    members_stop(node, "p1", "p2")
    effects = members_stop(node, "p3", accepted=rows.Accepted(DATABASE, EPOCH, successor()))
    assert effects.sent_one(ms.AcceptRequest).successor == successor()


@pytest.mark.parametrize(
    ("sender", "response", "counts"),
    [
        ("p2", {}, True),
        ("p2", {"rejected": True}, False),
        ("p2", {"has_log": False, "end": None}, False),
        ("p2", {"token": "of an earlier epoch"}, False),
        ("p4", {}, False),
    ],
)
def test_H4_choice_needs_the_logs_and_promises_of_a_majority(
    sender: str, response: dict[str, Any], counts: bool
) -> None:
    """An acknowledged write, or an accepted successor, may be on p2 and p3 alone. They may have
    woken since the seal that p1 knows."""
    node = fencing(record(seal=SEAL))
    members_stop(node, "p1")
    effects = node.receive(log_report(**{"token": token(node)} | response), sender=sender)
    assert bool((effects + node.advance(REPEAT)).sent(ms.AcceptRequest)) == counts


@pytest.mark.parametrize(
    ("seal", "end", "chooses"),
    [
        pytest.param(SEAL, END, True, id="nothing follows the seal"),
        pytest.param(None, LogEnd(1, 0, 1), True, id="no leader was ever elected"),
        pytest.param(SEAL, LogEnd(1, 3, END.index + 1), False, id="a leader after the seal"),
        pytest.param(None, END, False, id="no seal"),
    ],
)
def test_three_of_five_logs_suffice_only_if_they_show_that_nobody_leads(
    seal: Seal | None, end: LogEnd | None, chooses: bool
) -> None:
    """Nobody has a read lease then either, so the successor is published without a wait."""
    node = fencing(five_members(seal=seal))
    assert bool(members_stop(node, *MEMBERS, end=end).sent(ms.AcceptRequest)) == chooses
    if chooses:
        assert nodes_accept(node, *MEMBERS).sent(ms.RecordUpdate)
    else:
        assert not node.advance(REPEAT).sent(ms.AcceptRequest)


def test_rejected_coordinator_retries_only_a_few_times() -> None:
    """Two coordinators would otherwise outbid each other for ever."""
    node = fencing()
    for retry in range(1, limits.RECONFIGURE_RETRIES + 1):
        assert not members_stop(node, "p2", rejected=True).sent(ms.PromiseRequest)
        assert node.advance(REPEAT).sent_one(ms.PromiseRequest).epoch == NEXT_EPOCH + retry
        members_promise(node, "p2", "p3")
    assert not members_stop(node, *MEMBERS, rejected=True).sent(ms.PromiseRequest)
    assert DATABASE not in node.state.reconfigurations


# --- publishing -----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("peer", "accepted", "holds", "publishes"),
    [
        ("p2", True, True, True),
        ("p2", False, True, False),
        ("p2", True, False, False),
        pytest.param("p3", True, True, False, id="p3 is no new member"),
        pytest.param("p4", True, True, False, id="p4 is no old member"),
    ],
)
def test_H6_publication_needs_an_old_majority_that_accepts_and_a_new_one_that_holds(
    peer: str, accepted: bool, holds: bool, publishes: bool
) -> None:
    """Without the first, another successor can still be chosen. Without the second, this one may
    never run."""
    node = accepting(goal=P4_FOR_P3)
    nodes_accept(node, "p1")
    effects = nodes_accept(node, peer, accepted=accepted, holds=holds)
    assert bool(effects.sent(ms.RecordUpdate)) == publishes
    assert node.record.generation.number == (2 if publishes else 1)


@pytest.mark.parametrize("response", [{"error": "disk full"}, {"rejected": True}])
def test_member_that_does_not_accept_does_not_end_the_attempt_of_the_others(
    response: dict[str, Any],
) -> None:
    node = accepting()
    nodes_accept(node, "p2", accepted=False, holds=False, **response)
    effects = nodes_accept(node, "p1", "p3")
    assert effects.sent(ms.RecordUpdate)
    assert not effects.sent(ms.PromiseRequest)


def test_coordinator_keeps_waiting_for_a_majority_that_holds_the_origin() -> None:
    node = accepting()
    effects = nodes_accept(node, *MEMBERS, holds=False) + node.advance(REPEAT)
    assert not effects.sent(ms.RecordUpdate)
    assert effects.recipients(ms.Reconfiguring) == ["p2", "p3"]


def test_operator_gets_no_failure_for_a_restore_that_a_member_has_accepted() -> None:
    """The next coordinator may find that successor, and the restore then takes effect."""
    node = accepting()
    effects = nodes_accept(node, "p1")
    effects += nodes_accept(node, "p2", accepted=False, holds=False, error="disk full")
    effects += nodes_accept(node, "p3", accepted=False, rejected=True) + node.advance(REPEAT)
    assert DATABASE not in node.state.reconfigurations
    assert not effects.sent(ms.RestoreFailed)


@pytest.mark.parametrize("late", [{"rejected": True}, {"token": "of an earlier epoch"}])
def test_H5_successor_waits_for_the_read_lease_of_a_member_that_has_not_stopped(
    late: dict[str, Any],
) -> None:
    """That member may lead, and would answer reads that miss the successor's writes."""
    node, fence_token = waiting_for_the_lease_of_p3()
    effects = node.receive(log_report(**{"token": fence_token} | late), sender="p3")
    assert not (effects + node.advance(limits.LEASE - 1)).sent(ms.RecordUpdate)
    assert node.advance(1).sent(ms.RecordUpdate)


def test_H5_wait_for_read_leases_goes_on_while_another_member_has_not_stopped() -> None:
    """That p5 is retired does not show that its process has ended."""
    node = fencing(five_members())
    late = log_report(token=token(node))
    node.peer_goes_down("p5")
    node.step(ip.Retire, OPERATOR, "p5", force="lose-writes")
    members_stop(node, *MEMBERS)
    assert node.advance(REPEAT).sent(ms.AcceptRequest)
    nodes_accept(node, *MEMBERS)
    assert not node.receive(late, sender="p4").sent(ms.RecordUpdate)


def test_H5_wait_for_read_leases_ends_when_the_last_member_has_stopped() -> None:
    node, fence_token = waiting_for_the_lease_of_p3()
    assert node.receive(log_report(token=fence_token), sender="p3").sent(ms.RecordUpdate)


# --- time, and other coordinators -----------------------------------------------------------------


def test_request_is_repeated_and_members_that_have_responded_are_kept_waiting() -> None:
    node = fencing()
    members_stop(node, "p2")
    effects = node.advance(2 * REPEAT)
    assert effects.recipients(ms.FenceRequest) == ["p3", "p3"]
    assert effects.recipients(ms.Reconfiguring) == ["p2", "p2"]


@pytest.mark.parametrize("is_current", [True, False])
def test_stage_fails_at_its_deadline_unless_a_member_reports_progress(is_current: bool) -> None:
    node = fencing()
    members_stop(node, "p1")
    node.advance(REPEAT)
    node.receive(ms.Reconfiguring(DATABASE, token(node) if is_current else "old"), sender="p2")
    node.advance(limits.RECONFIGURE_WINDOW - REPEAT)
    assert (DATABASE in node.state.reconfigurations) == is_current


@pytest.mark.parametrize(
    "message",
    [
        ms.RecordUpdate(successor()),
        ms.RecordUpdate(record(phase="quarantined")),
        ms.Dropped(DATABASE),
    ],
    ids=["another successor", "quarantined", "dropped"],
)
def test_coordinator_gives_up_a_generation_that_is_gone(message: ms.Message) -> None:
    node = accepting()
    node.receive(message, sender="p2")
    assert not node.advance(REPEAT).sent(ms.AcceptRequest)
    assert DATABASE not in node.state.reconfigurations


@pytest.mark.parametrize("phase", ["active", "hibernating"])
def test_coordinator_that_is_no_member_any_more_gives_up(phase: str) -> None:
    node = serving_member("p1") if phase == "active" else hibernating_member("p1")
    order_arrives(node)
    without_p1 = record(phase=phase, members=("p2", "p3", "p4"), stamp=Stamp(1, EPOCH, 0))
    node.receive(ms.RecordUpdate(without_p1), sender="p2")
    assert not nodes_prefetch(node, *MEMBERS).sent(ms.PromiseRequest)
    assert DATABASE not in node.state.reconfigurations


def test_P62_coordinator_that_has_lost_its_store_gives_up() -> None:
    node = accepting()
    store_is_lost(node, syncs=False)
    assert not node.advance(limits.PROMISE_WINDOW).sent(ms.AcceptRequest)
    assert DATABASE not in node.state.reconfigurations


@pytest.mark.parametrize(("name", "rank"), [("p1", 0), ("p2", 1)])
def test_H4_fenced_members_take_over_in_the_order_of_their_rank(name: str, rank: int) -> None:
    node = hibernating_member(name)
    node.receive(ms.RecordUpdate(FENCED), sender="p3")
    timeout = limits.PROMISE_WINDOW + rank * limits.RANK_DELAY
    assert not node.advance(timeout - 1).sent(ms.PromiseRequest)
    assert node.advance(1).sent_one(ms.PromiseRequest).purpose == "reconfigure"
    assert members_promise(node, "p3").sent(ms.FenceRequest)


def test_clients_of_a_fenced_database_without_a_majority_get_an_error() -> None:
    node = hibernating_member("p1", FENCED)
    node.peer_goes_down("p2")
    node.peer_goes_down("p3")
    node.advance(limits.WAKE_DEADLINE - limits.PROMISE_WINDOW - limits.SECOND)
    effects = node.client_requests() + node.advance(limits.PROMISE_WINDOW)
    assert not effects.actions(fx.Answer)
    effects += node.advance(limits.PROMISE_WINDOW)
    assert effects.action(fx.Answer).problem == "members-unheard"
    assert "torpor recover" in effects.action(fx.Answer).detail
    assert not effects.sent(ms.PromiseRequest)

    # The error ends with its generation.
    node.receive(ms.RecordUpdate(successor()), sender="p4")
    assert not node.replica.error


def test_unfinished_takeover_does_not_delay_the_first_epoch_of_the_successor() -> None:
    node = hibernating_member("p1", FENCED)
    assert node.advance(limits.PROMISE_WINDOW).sent(ms.PromiseRequest)
    node.receive(ms.RecordUpdate(successor()), sender="p2")
    order_arrives(node)
    assert nodes_prefetch(node, *MEMBERS).sent(ms.PromiseRequest)
