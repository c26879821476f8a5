"""The conditions for each step of a drop (R8).

The database has the members p1, p2 and p3. An operator orders the drop at p4, which requests a
member to coordinate it. That member, p1, gets ``DROP_EPOCH`` and sends a ``PrepareDrop``. Each
member then stops its rqlited, and reports ``DropPrepared``. Finally p1 broadcasts ``Dropped``.

Operators' requests have negative ids. A ``DropRequest`` or ``PrepareDrop`` is *fresh* if its
``until`` is in the next ``DROP_FRESH`` on the receiver's clock. Otherwise it is *stale*, and the
receiver checks whether the drop is still wanted: it sends back a new ``until``, and the sender
*confirms* by repeating its message with that time. If a member that has prepared the drop does not
learn the outcome in time, it *takes over* as the coordinator, by requesting a new epoch.
"""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire import rows
from tests.protocol.driver import ScriptedNode
from tests.protocol.drop.states import (
    DROP_EPOCH,
    OUTCOME_TIMEOUT_OF_P2,
    coordinator_that_prepared_a_drop,
    fresh_prepare,
    member_that_is_stopping_for_a_drop,
    member_that_prepared_a_drop,
    record_written_by_p3,
)
from tests.protocol.samples import DATABASE, EPOCH, member, member_rows, record
from tests.protocol.states import hibernating_member, ready_node, serving_member

UNKNOWN_DATABASE = "s9-1-00"


def fresh_request(node: ScriptedNode, incarnation: str = DATABASE) -> ms.DropRequest:
    """Return a ``DropRequest`` that the operator's node has just confirmed to this node."""
    return ms.DropRequest(incarnation, until=node.now + limits.DROP_FRESH)


# --- the operator's node --------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("down", "recipient"),
    [((), "p1"), (("p1",), "p2"), (("p1", "p2", "p3"), "p1")],
    ids=["all are live", "p1 is down", "all are down"],
)
def test_R8_drop_request_goes_to_the_first_live_member(
    down: tuple[str, ...], recipient: str
) -> None:
    """If all members seem to be down, one is tried anyway, because it may just have come back."""
    node = ready_node("p4", record())
    for peer in down:
        node.peer_goes_down(peer)

    effects = node.step(ip.DropDatabase, -1, DATABASE)

    assert effects.recipients(ms.DropRequest) == [recipient]


def test_R8_drop_request_skips_a_candidate() -> None:
    """A candidate has not joined the Raft group yet, and takes no part in epochs."""
    node = ready_node("p4", record(members=("p2", "p3"), candidates=("p1",)))

    effects = node.step(ip.DropDatabase, -1, DATABASE)

    assert effects.recipients(ms.DropRequest) == ["p2"]


def test_R8_unanswered_drop_request_is_sent_to_each_member_in_turn() -> None:
    """A member may be down without anybody knowing yet."""
    node = ready_node("p4", record())
    tries = limits.DROP_TRIES

    effects = node.step(ip.DropDatabase, -1, DATABASE)
    effects += node.advance(3 * tries * limits.DROP_REPEAT)

    expected = ["p1"] * tries + ["p2"] * tries + ["p3"] * tries + ["p1"]
    assert effects.recipients(ms.DropRequest) == expected


def test_R8_drop_fails_for_all_waiting_operators_at_the_deadline_of_the_first() -> None:
    """The second operator joins the drop that is under way, and does not prolong it."""
    node = ready_node("p4", record())
    node.step(ip.DropDatabase, -1, DATABASE)
    node.advance(limits.DROP_REPEAT)
    node.step(ip.DropDatabase, -2, DATABASE)

    before_the_deadline = node.advance(limits.DROP_DEADLINE - limits.DROP_REPEAT - 1)
    at_the_deadline = node.advance(1)

    assert not before_the_deadline.actions(fx.Answer)
    answers = [(answer.request, answer.problem) for answer in at_the_deadline.actions(fx.Answer)]
    assert answers == [(-1, "members-unheard"), (-2, "members-unheard")]


def test_R8_drop_succeeds_at_its_next_retry_if_the_record_is_gone() -> None:
    """A database without a record is dropped, so there is nothing left to request."""
    node = ready_node("p4", record())
    node.step(ip.DropDatabase, -1, DATABASE)
    # This stands for a drop that has deleted the record without answering the operator. The engine
    # guards against that, although a ``Dropped`` message does both in one step.
    del node.state.records[DATABASE], node.store[f"record/{DATABASE}"]

    effects = node.advance(limits.DROP_REPEAT)

    assert effects.action(fx.Answer).problem is None


def test_drop_is_confirmed_only_while_it_can_begin_before_the_operators_deadline() -> None:
    """A confirmation is valid for ``DROP_FRESH``, and a drop must not begin after its operator has
    got an error."""
    node = ready_node("p4", record())
    node.step(ip.DropDatabase, -1, DATABASE)
    check = ms.DropCheck(DATABASE, until=123)

    node.advance(limits.DROP_DEADLINE - limits.DROP_FRESH)
    in_time = node.receive(check, sender="p1")
    node.advance(1)
    too_late = node.receive(check, sender="p1")

    assert in_time.messages == [("p1", ms.DropRequest(DATABASE, until=123))]
    assert too_late.is_empty


def test_drop_is_not_confirmed_if_no_operator_is_waiting() -> None:
    """The member has got an old request, whose operator may believe that the drop has failed."""
    node = ready_node("p4", record())

    effects = node.receive(ms.DropCheck(DATABASE, until=123), sender="p1")

    assert effects.is_empty


# --- the coordinator ------------------------------------------------------------------------------


def test_R8_coordinator_gets_an_epoch_and_then_prepares_the_other_members() -> None:
    """Only the holder of an epoch may decide a drop. So p1 sends no ``PrepareDrop`` until a
    majority, here itself and p2, has promised it the epoch."""
    node = serving_member("p1")
    status = ms.ReplicaStatus(DATABASE, DROP_EPOCH, "active", ready=True)

    requested = node.receive(fresh_request(node), sender="p4")
    granted = node.receive(ms.PromiseResponse(DATABASE, DROP_EPOCH, True, status), sender="p2")

    assert requested.sent_one(ms.PromiseRequest).purpose == "drop"
    assert not requested.sent(ms.PrepareDrop)
    assert granted.recipients(ms.PrepareDrop) == ["p2", "p3"]


@pytest.mark.parametrize("left", [0, limits.DROP_FRESH + 1], ids=["expired", "too far ahead"])
def test_coordinator_has_a_stale_drop_request_confirmed_first(left: int) -> None:
    """The request may have waited for minutes while this machine was stalled, and its operator may
    have given up."""
    node = hibernating_member("p1")

    effects = node.receive(ms.DropRequest(DATABASE, until=node.now + left), sender="p4")

    assert effects.messages == [("p4", ms.DropCheck(DATABASE, node.now + limits.DROP_FRESH))]


def test_coordinator_gives_up_its_epoch_when_the_drop_request_expires() -> None:
    """A drop must not begin after its operator may have got an error."""
    node = hibernating_member("p1")
    node.receive(ms.DropRequest(DATABASE, until=node.now + 5), sender="p4")

    assert node.advance(4).is_empty
    assert "epoch not granted" in node.advance(1).logged


def test_syncing_member_ignores_a_drop_request() -> None:
    """Until it has synced after its boot, a node takes part in no decision."""
    node = ScriptedNode("p1", *member_rows(record()))
    node.boot()

    effects = node.receive(fresh_request(node), sender="p4")

    assert effects.is_empty


def test_drop_request_for_an_unknown_database_is_ignored() -> None:
    """The node has no replica with which to coordinate, and no status to report."""
    node = hibernating_member("p1")

    effects = node.receive(fresh_request(node, UNKNOWN_DATABASE), sender="p4")

    assert effects.is_empty


def test_member_that_is_discarding_its_replica_ignores_a_drop_request() -> None:
    """The database is dropped already, and the replica only waits for its rqlited to exit."""
    node = serving_member("p1")
    node.receive(ms.Dropped(DATABASE), sender="p2")

    effects = node.receive(fresh_request(node), sender="p4")

    assert effects.is_empty


def test_member_without_a_replica_responds_to_a_drop_request_with_its_status() -> None:
    """The node has only the record. It cannot promise an epoch, so another member must
    coordinate."""
    node = ready_node("p1", record())

    effects = node.receive(fresh_request(node), sender="p4")

    assert effects.recipients(ms.ReplicaStatus) == ["p4"]
    assert not effects.sent(ms.PromiseRequest)


def test_repeated_drop_request_repeats_the_prepare_only_for_members_that_have_not_reported() -> (
    None
):
    """The message to p3, or its response, may have been lost."""
    node = coordinator_that_prepared_a_drop()
    node.receive(ms.DropPrepared(DATABASE, DROP_EPOCH), sender="p2")

    effects = node.receive(fresh_request(node), sender="p4")

    assert effects.messages == [("p3", ms.PrepareDrop(DATABASE, DROP_EPOCH))]


def test_coordinator_confirms_the_drop_that_it_is_preparing() -> None:
    """It returns the member's own ``until``, because only the member can compare it with its
    clock."""
    node = coordinator_that_prepared_a_drop()

    effects = node.receive(ms.PrepareDropCheck(DATABASE, DROP_EPOCH, until=123), sender="p2")

    assert effects.messages == [("p2", ms.PrepareDrop(DATABASE, DROP_EPOCH, until=123))]


@pytest.mark.parametrize(
    ("incarnation", "epoch"),
    [(DATABASE, DROP_EPOCH - 1), (DATABASE, DROP_EPOCH + 1), (UNKNOWN_DATABASE, DROP_EPOCH)],
    ids=["an earlier epoch", "a later epoch", "another database"],
)
def test_coordinator_neither_confirms_nor_counts_another_drop(incarnation: str, epoch: int) -> None:
    """That drop may have been aborted since. p3's report would otherwise be the last one that the
    current drop needs."""
    node = coordinator_that_prepared_a_drop()
    node.receive(ms.DropPrepared(DATABASE, DROP_EPOCH), sender="p2")

    assert node.receive(ms.PrepareDropCheck(incarnation, epoch, until=123), sender="p3").is_empty
    assert node.receive(ms.DropPrepared(incarnation, epoch), sender="p3").is_empty


def test_member_that_does_not_coordinate_a_drop_neither_confirms_nor_counts_it() -> None:
    """Only the holder of the drop's epoch may decide it."""
    node = member_that_prepared_a_drop("p2")

    assert node.receive(ms.PrepareDropCheck(DATABASE, DROP_EPOCH, until=123), sender="p3").is_empty
    assert node.receive(ms.DropPrepared(DATABASE, DROP_EPOCH), sender="p3").is_empty


def test_drop_is_announced_at_once_when_all_members_have_prepared_it() -> None:
    """No rqlited runs any more, so nobody can read or write."""
    node = coordinator_that_prepared_a_drop()

    after_p2 = node.receive(ms.DropPrepared(DATABASE, DROP_EPOCH), sender="p2")
    after_p3 = node.receive(ms.DropPrepared(DATABASE, DROP_EPOCH), sender="p3")

    assert not after_p2.sent(ms.Dropped)
    assert after_p3.sent(ms.Dropped) == [ms.Dropped(DATABASE)]


def test_drop_is_announced_one_lease_after_a_majority_has_prepared_it() -> None:
    """p3 may still lead, and serve reads until its lease expires. A repeated report does not start
    that wait again."""
    node = coordinator_that_prepared_a_drop()
    node.advance(limits.SECOND)
    node.receive(ms.DropPrepared(DATABASE, DROP_EPOCH), sender="p2")

    during_the_lease = node.advance(limits.LEASE - 1)
    during_the_lease += node.receive(ms.DropPrepared(DATABASE, DROP_EPOCH), sender="p2")
    after_the_lease = node.advance(1)

    assert not during_the_lease.sent(ms.Dropped)
    assert after_the_lease.sent(ms.Dropped) == [ms.Dropped(DATABASE)]
    assert not after_the_lease.sent(ms.PromiseRequest)


def test_coordinator_requests_a_new_epoch_if_no_majority_reports_in_time() -> None:
    """The drop is not decided, and the responses to the request will show who has prepared it."""
    node = coordinator_that_prepared_a_drop()

    before_the_deadline = node.advance(2 * limits.PROMISE_WINDOW - 1)
    at_the_deadline = node.advance(1)

    assert before_the_deadline.is_empty
    assert at_the_deadline.sent_one(ms.PromiseRequest).epoch == DROP_EPOCH + 1
    assert not at_the_deadline.sent(ms.Dropped)
    assert node.replica.drop.round is None


# --- a member -------------------------------------------------------------------------------------


def test_member_stops_quickly_for_a_drop_and_reports_only_after_the_exit() -> None:
    """Until its rqlited has exited, the member may still take part in a write. An early SIGKILL
    loses nothing that was acknowledged."""
    node = serving_member("p2")

    prepared = node.receive(fresh_prepare(node), sender="p1")
    exited = node.rqlited_exits("stopped")

    kill = fx.Terminate(DATABASE, node.replica.process.run, kill_after=limits.KILL_GRACE)
    assert kill in prepared.actions(fx.Terminate)
    assert not prepared.sent(ms.DropPrepared)
    assert exited.messages == [("p1", ms.DropPrepared(DATABASE, DROP_EPOCH))]


def test_member_that_prepares_a_drop_ends_its_own_change_of_members() -> None:
    """The leader p1 has requested an epoch to rebuild p3, which it cannot do without its
    rqlited."""
    node = serving_member("p1")
    node.receive(ms.JoinRequest(DATABASE, "token", member("p3")), sender="p3")
    own_epoch = node.probe_returns().sent_one(ms.PromiseRequest).epoch

    node.receive(fresh_prepare(node, own_epoch + 1), sender="p2")

    assert node.replica.epochs.round is None
    assert node.replica.membership.change is None


@pytest.mark.parametrize("left", [0, limits.DROP_FRESH + 1], ids=["expired", "too far ahead"])
def test_member_has_a_stale_prepare_confirmed_first(left: int) -> None:
    """The drop may have failed long ago, and clients may have written since."""
    node = serving_member("p2")

    effects = node.receive(ms.PrepareDrop(DATABASE, DROP_EPOCH, until=node.now + left), sender="p1")

    check = ms.PrepareDropCheck(DATABASE, DROP_EPOCH, until=node.now + limits.DROP_FRESH)
    assert effects.messages == [("p1", check)]
    assert not effects.actions(fx.Terminate)


@pytest.mark.parametrize(
    ("sender", "epoch"),
    [("p1", EPOCH), ("p4", DROP_EPOCH)],
    ids=["the epoch of the record", "not from a member"],
)
def test_member_responds_to_an_invalid_prepare_with_its_status(sender: str, epoch: int) -> None:
    """A drop needs an epoch above that of the record, and only members may hold one. The sender
    learns from the status what it has missed."""
    node = serving_member("p2")

    effects = node.receive(fresh_prepare(node, epoch), sender=sender)

    assert effects.recipients(ms.ReplicaStatus) == [sender]
    assert not effects.actions(fx.Terminate)


def test_member_that_has_promised_a_higher_epoch_does_not_prepare_a_drop() -> None:
    """The holder of that epoch may abort the drop, because this member had not prepared it."""
    node = serving_member("p2")
    higher = ms.PromiseRequest(DATABASE, DROP_EPOCH + 1, "wake", node.record.stamp)
    node.receive(higher, sender="p3")

    effects = node.receive(fresh_prepare(node), sender="p1")

    assert effects.recipients(ms.ReplicaStatus) == ["p1"]
    assert not effects.actions(fx.Terminate)


def test_syncing_member_ignores_a_prepare() -> None:
    """To prepare is a promise, and a node makes none until it has synced after its boot."""
    node = ScriptedNode("p2", *member_rows(record()))
    node.boot()

    effects = node.receive(fresh_prepare(node), sender="p1")

    assert effects.is_empty


def test_prepare_for_an_unknown_database_is_ignored() -> None:
    """The node has no replica to stop, and no status to report."""
    node = ready_node("p2")

    effects = node.receive(fresh_prepare(node), sender="p1")

    assert effects.is_empty


def test_member_that_is_discarding_its_replica_does_not_prepare_a_drop() -> None:
    """The database is dropped already, and the replica only waits for its rqlited to exit."""
    node = serving_member("p2")
    node.receive(ms.Dropped(DATABASE), sender="p3")

    effects = node.receive(fresh_prepare(node), sender="p1")

    assert effects.recipients(ms.ReplicaStatus) == ["p1"]
    assert not effects.writes


def test_member_does_not_report_a_prepared_drop_after_promising_a_higher_epoch() -> None:
    """The decision has passed to p3, which has got this member's status with the promise."""
    node = member_that_is_stopping_for_a_drop("p2")
    higher = ms.PromiseRequest(DATABASE, DROP_EPOCH + 1, "wake", node.record.stamp)
    node.receive(higher, sender="p3")

    effects = node.rqlited_exits("stopped")

    assert not effects.sent(ms.DropPrepared)


def test_member_does_not_report_a_prepared_drop_after_fencing_its_epoch() -> None:
    """A node that learns of an earlier, lost store promises its highest epoch to nobody. So the
    drop has no coordinator to report to."""
    node = member_that_is_stopping_for_a_drop("p2")
    node.receive(ms.RollbackNotice("", life=3, process="", promised=0), sender="p3")

    effects = node.rqlited_exits("stopped")

    assert not effects.sent(ms.DropPrepared)


# --- when the outcome is overdue ------------------------------------------------------------------


def test_prepared_member_requests_an_epoch_when_the_outcome_is_overdue() -> None:
    """The coordinator may be dead. The members take over in the order of their rank, and learn from
    the responses who has prepared the drop."""
    node = member_that_prepared_a_drop("p2")

    before_the_deadline = node.advance(OUTCOME_TIMEOUT_OF_P2 - 1)
    at_the_deadline = node.advance(1)

    assert not before_the_deadline.sent(ms.PromiseRequest)
    assert at_the_deadline.recipients(ms.PromiseRequest) == ["p1", "p3"]


def test_waiting_client_is_rejected_when_the_outcome_is_overdue_for_the_second_time() -> None:
    """The first takeover may settle the drop. If it does not, the client must not wait for members
    that may never come back."""
    node = member_that_prepared_a_drop("p2")
    node.client_requests()

    first_timeout = node.advance(OUTCOME_TIMEOUT_OF_P2)
    second_timeout = node.advance(OUTCOME_TIMEOUT_OF_P2)

    assert not first_timeout.actions(fx.Answer)
    assert second_timeout.action(fx.Answer).problem == "members-unheard"


def test_timeouts_of_an_aborted_drop_do_not_count_for_the_next_drop() -> None:
    """Clients are rejected only at the second timeout of one drop, because the first takeover may
    settle it."""
    node = member_that_prepared_a_drop("p2")
    node.advance(OUTCOME_TIMEOUT_OF_P2)
    node.receive(ms.RecordUpdate(record_written_by_p3(epoch=8)), sender="p3")  # This aborts it.
    node.receive(fresh_prepare(node, epoch=9), sender="p1")
    node.client_requests()

    effects = node.advance(OUTCOME_TIMEOUT_OF_P2)

    assert effects.sent(ms.PromiseRequest)
    assert not effects.actions(fx.Answer)


def test_restarted_member_takes_over_a_prepared_drop_only_after_syncing() -> None:
    """Until it has synced after its boot, a node takes part in no decision."""
    node = ScriptedNode("p2", *member_rows(record()), rows.PreparedDrop(DATABASE, DROP_EPOCH))

    node.boot()
    while_syncing = node.advance(limits.PROMISE_WINDOW)
    node.boot_and_sync()
    synced = node.advance(limits.PROMISE_WINDOW)

    assert not while_syncing.sent(ms.PromiseRequest)
    assert synced.sent(ms.PromiseRequest)


def test_member_does_not_take_over_a_drop_that_was_announced() -> None:
    """The outcome is known, and the replica only waits for its rqlited to exit."""
    node = member_that_is_stopping_for_a_drop("p2")
    node.receive(ms.Dropped(DATABASE), sender="p1")

    effects = node.advance(OUTCOME_TIMEOUT_OF_P2)

    assert not effects.sent(ms.PromiseRequest)
