"""When a member starts rqlited, how it retries a start that fails, and whom it wakes (P33, P40,
P41).

The database has the members p1, p2 and p3, while p4 and p5 have no replica. Unless a test says
otherwise, it has hibernated since ``EPOCH``. A "waking" member has started rqlited, which is not
ready yet. ``NOMINATION_OF_P4`` is a record that lists p4 as a candidate, which has not joined Raft.

A ``WakeIntent`` ends only the sleep whose epoch it names. Before a start, a member *fences* the
next epoch, which means that it promises it to nobody. A start *hangs* if rqlited is not ready
within the time that it is allowed, which at first is one ``WAKE_DEADLINE``.
"""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import MILLISECOND, SECOND
from protocol.wire import messages as ms
from protocol.wire import rows
from tests.protocol.driver import ScriptedNode
from tests.protocol.hibernate.states import (
    INDEX,
    NEWER_STAMP,
    NOMINATION_OF_P4,
    STAMP,
    UNKNOWN_DATABASE,
    coordinator_that_stopped,
    granted_promise,
    member_that_is_copying,
    member_that_lost_its_data,
    promise_to_nobody,
    record_update,
)
from tests.protocol.samples import DATABASE, EPOCH, member, member_rows, record
from tests.protocol.states import (
    SLEEP_EPOCH,
    hibernating_member,
    ready_node,
    serving_member,
    waking_member,
)

# --- what starts a member -------------------------------------------------------------------------


@pytest.mark.parametrize("sender", ["p1", "p4"], ids=["from a member", "from a non-member"])
def test_P41_wake_intent_fences_the_next_epoch_and_starts_rqlited_once(sender: str) -> None:
    """The higher promise shows that the sleep is over, so that no node goes on reading its file as
    if it were current (P35). A second intent names a sleep that has ended."""
    node = hibernating_member("p2")

    first = node.receive(ms.WakeIntent(DATABASE, EPOCH), sender=sender)
    second = node.receive(ms.WakeIntent(DATABASE, EPOCH), sender=sender)

    assert first.stored(rows.EpochPromise) == [promise_to_nobody(EPOCH + 1)]
    assert first.actions(fx.Start)
    assert "wakeup request received" in first.logged
    assert second.logged == ["wake intent void"]


@pytest.mark.parametrize(
    ("database", "epoch", "gets_status"),
    [
        pytest.param(DATABASE, EPOCH - 1, ["p1"], id="an earlier epoch"),
        pytest.param(DATABASE, EPOCH + 1, ["p1"], id="a later epoch"),
        pytest.param(UNKNOWN_DATABASE, EPOCH, [], id="an unknown database"),
    ],
)
def test_P40_wake_intent_for_another_sleep_starts_nothing(
    database: str, epoch: int, gets_status: list[str]
) -> None:
    """A late intent must not end a newer sleep. The status tells its sender the right epoch."""
    node = hibernating_member("p2")

    effects = node.receive(ms.WakeIntent(database, epoch), sender="p1")

    assert node.replica.state == "hibernating"
    assert effects.recipients(ms.ReplicaStatus) == gets_status


@pytest.mark.parametrize(
    ("sender", "state"), [("p1", "waking"), ("p4", "hibernating")], ids=["member", "non-member"]
)
def test_full_node_follows_only_the_wake_intent_of_a_member(sender: str, state: str) -> None:
    """A member has checked for room before its intent. If each of the others decided again, they
    would start different databases, and few of those would get a quorum."""
    node = hibernating_member("p2", max_databases=0)

    node.receive(ms.WakeIntent(DATABASE, EPOCH), sender=sender)

    assert node.replica.state == state


def test_wake_intent_clears_the_failures_of_an_earlier_wake() -> None:
    """A client waits for this start, so it gets no backoff."""
    node = waking_member("p2")
    node.rqlited_exits("data_diverged")
    assert (node.replica.state, node.replica.process.failures) == ("hibernating", 1)

    node.receive(ms.WakeIntent(DATABASE, EPOCH), sender="p1")

    assert node.replica.process.failures == 0


def test_P41_wake_intent_ends_the_sleep_that_the_node_coordinates() -> None:
    """The wake has fenced a newer epoch, so the node could no longer record that sleep."""
    node = coordinator_that_stopped()

    node.receive(ms.WakeIntent(DATABASE, SLEEP_EPOCH), sender="p2")

    assert node.replica.sleep.round is node.time_until("stops") is None


@pytest.mark.parametrize(
    ("sender", "promised", "state", "starts"),
    [
        pytest.param("p1", EPOCH + 1, "active", True, id="runs in a newer epoch"),
        pytest.param("p1", EPOCH, "active", False, id="has not followed the sleep yet"),
        pytest.param("p1", EPOCH + 1, "hibernating", False, id="sleeps too"),
        pytest.param("p4", EPOCH + 1, "active", False, id="is no member"),
    ],
)
def test_P33_sleeping_member_starts_only_if_another_runs_in_a_newer_epoch(
    sender: str, promised: int, state: str, starts: bool
) -> None:
    """Every wake raises a member's promise above the epoch of the sleep. So a status shows a missed
    wake only if it comes from a running member with such a promise."""
    node = hibernating_member("p2")

    effects = node.receive(ms.ReplicaStatus(DATABASE, promised, state), sender=sender)

    assert bool(effects.actions(fx.Start)) == starts


def test_P33_sleeping_member_follows_a_wake_even_if_it_has_promised_a_still_newer_epoch() -> None:
    """This member's own promise does not show that it has woken. So it compares p1's promise with
    the epoch of its sleep, and not with that promise."""
    node = hibernating_member("p2")
    node.receive(ms.PromiseRequest(DATABASE, EPOCH + 5, "wake", STAMP), sender="p3")

    effects = node.receive(ms.ReplicaStatus(DATABASE, EPOCH + 1, "active"), sender="p1")

    assert effects.actions(fx.Start)


# --- waking the others ----------------------------------------------------------------------------


def test_P33_R44_waking_member_without_a_quorum_queries_the_present_members() -> None:
    """They may still be hibernating. p4 has replaced p3 since the creation."""
    node = hibernating_member("p2", record(members=("p1", "p2", "p4")))
    start = node.receive(ms.WakeIntent(DATABASE, EPOCH), sender="p1").action(fx.Start)

    effects = node.advance(limits.QUORUM_POLL)

    assert start.sources == ("p1", "p4")
    assert effects.recipients(ms.ReplicaStatusRequest) == ["p1", "p4"]


def test_P33_member_whose_start_is_queued_does_not_query_the_others() -> None:
    """The status requests serve to wake the others for a quorum, which this member does not need
    until its rqlited runs."""
    node = hibernating_member("p2", starts=0)
    node.receive(ms.WakeIntent(DATABASE, EPOCH), sender="p1")
    assert node.replica.process.queued

    assert not node.advance(limits.QUORUM_POLL).sent(ms.ReplicaStatusRequest)


def test_P33_member_between_two_starts_neither_queries_nor_wakes_the_others() -> None:
    """It has no process with which they could form a quorum."""
    node = waking_member("p2")
    node.advance(limits.QUORUM_POLL - 1)
    node.rqlited_exits("crashed")

    poll = node.advance(1)
    status = node.receive(
        ms.ReplicaStatus(DATABASE, EPOCH, "hibernating", slept=EPOCH), sender="p1"
    )

    assert not poll.sent(ms.ReplicaStatusRequest)
    assert status.is_empty


@pytest.mark.parametrize("copies", [False, True], ids=["requesting a copy", "receiving it"])
def test_P33_member_without_data_does_not_query_the_others(copies: bool) -> None:
    """The status requests serve to find and wake sleeping members, and a member without data wakes
    nobody."""
    node = member_that_is_copying("p2") if copies else member_that_lost_its_data("p2")

    assert not node.advance(limits.QUORUM_POLL).sent(ms.ReplicaStatusRequest)


@pytest.mark.parametrize(
    ("state", "slept", "wakes"),
    [
        pytest.param("hibernating", EPOCH, True, id="it sleeps"),
        pytest.param("absent", EPOCH, True, id="it sleeps without data"),
        pytest.param("hibernating", 0, False, id="it names no sleep"),
        pytest.param("withdrawn", EPOCH, False, id="it has stopped for a drop"),
    ],
)
def test_P33_P40_waking_member_wakes_a_member_whose_status_names_a_sleep(
    state: str, slept: int, wakes: bool
) -> None:
    """It needs a quorum, for which even a member without data may have a vote. The intent names
    that member's sleep, and not its promise."""
    node = waking_member("p2")

    status = ms.ReplicaStatus(DATABASE, promised=EPOCH + 4, state=state, slept=slept)
    effects = node.receive(status, sender="p1")

    assert effects.messages == ([("p1", ms.WakeIntent(DATABASE, EPOCH))] if wakes else [])


def test_P33_serving_member_does_not_wake_a_member_whose_status_names_a_sleep() -> None:
    """Only a member that is still waiting for its quorum does that."""
    node = serving_member("p2")

    status = ms.ReplicaStatus(DATABASE, EPOCH - 2, "hibernating", slept=EPOCH - 2)

    assert node.receive(status, sender="p1").is_empty


def member_whose_first_start_has_hung() -> ScriptedNode:
    """Return p2, which is waking for a client of p5 again, after one start that got no quorum."""
    node = waking_member("p2")
    node.advance(limits.WAKE_DEADLINE)
    node.rqlited_exits("stopped")
    assert node.receive(ms.WakeIntent(DATABASE, EPOCH), sender="p5").actions(fx.Start)
    return node


@pytest.mark.parametrize(
    ("has_hung", "down", "client_waits", "slept", "wakes"),
    [
        pytest.param(True, ["p1", "p3"], False, EPOCH, False, id="futile"),
        pytest.param(False, ["p1", "p3"], False, EPOCH, True, id="the first start"),
        pytest.param(True, ["p3"], False, EPOCH, True, id="a majority is live"),
        pytest.param(True, ["p1", "p3"], True, EPOCH, True, id="a client waits here"),
        pytest.param(True, ["p1", "p3"], False, EPOCH + 2, True, id="an unrecorded sleep"),
    ],
)
def test_P33_waking_member_wakes_another_unless_that_is_futile(
    has_hung: bool, down: list[str], client_waits: bool, slept: int, wakes: bool
) -> None:
    """It is futile only if all of this holds: an earlier start has hung, the other member's sleep
    is the recorded one, no majority is live, and no client waits. Two members that give up in turn
    would otherwise wake each other for ever."""
    node = member_whose_first_start_has_hung() if has_hung else waking_member("p2")
    for peer in down:
        node.peer_goes_down(peer)
    if client_waits:
        node.client_requests()

    effects = node.receive(ms.ReplicaStatus(DATABASE, slept, "hibernating", slept), sender="p1")

    assert effects.recipients(ms.WakeIntent) == (["p1"] if wakes else [])


# --- starts that fail -----------------------------------------------------------------------------


def test_each_hung_start_doubles_the_number_of_deadlines_that_the_next_may_pass() -> None:
    """rqlited may have a long log to replay, which takes as long at every start. Waiting clients
    get an error at each deadline all the same."""
    node = hibernating_member("p2")

    for allowed in (1, 2, 4):
        for deadline in range(1, allowed + 1):
            node.client_requests()
            effects = node.advance(limits.WAKE_DEADLINE)

            assert effects.action(fx.Answer).problem == "wake-timeout"
            assert bool(effects.actions(fx.Terminate)) == (deadline == allowed)
        assert node.replica.process.overdue == 0
        node.rqlited_exits("stopped")
    assert node.replica.process.hung == 3


def test_P41_successful_start_resets_the_counts_of_hung_starts_and_passed_deadlines() -> None:
    """The next start that hangs is then ended at its first deadline again."""
    node = member_whose_first_start_has_hung()
    node.advance(limits.WAKE_DEADLINE)
    assert (node.replica.process.hung, node.replica.process.overdue) == (1, 1)

    node.rqlited_becomes_ready()

    assert (node.replica.process.hung, node.replica.process.overdue) == (0, 0)


def test_backoff_after_a_failed_start_doubles_up_to_its_limit() -> None:
    """An rqlited that dies at every start must not be restarted in a tight loop."""
    node = waking_member("p2", wake_deadline=3600 * SECOND)

    for milliseconds in (400, 800, 1600, 3200, 6400, 10_000, 10_000):
        node.rqlited_exits("killed")

        assert not node.advance(milliseconds * MILLISECOND - 1).actions(fx.Start)
        assert node.advance(1).actions(fx.Start)


def test_hung_start_that_the_node_has_ended_is_retried_after_the_shortest_backoff() -> None:
    """With a growing backoff, two members that need each other's votes could alternate for ever,
    one pausing whenever the other runs."""
    node = serving_member("p2")
    node.rqlited_exits("killed")
    node.rqlited_exits("killed")
    assert node.advance(limits.WAKE_DEADLINE).actions(fx.Terminate)

    node.rqlited_exits("stopped")

    assert node.time_until("backoff") == limits.RESTART_BACKOFF


def test_permanent_failure_ends_a_wake_at_once() -> None:
    """Another try within the deadline would not bring the binary back."""
    node = waking_member("p2")

    assert "wake failed" in node.rqlited_exits("binary_missing").logged


def test_permanent_failure_does_not_end_the_restarts_of_an_active_database() -> None:
    """The record says that the database is awake, so this member cannot go back to sleep."""
    node = serving_member("p2")
    node.rqlited_exits("crashed")

    effects = node.rqlited_exits("binary_missing")

    assert "wake failed" not in effects.logged
    assert node.time_until("backoff")


# --- a start that succeeds ------------------------------------------------------------------------


@pytest.mark.parametrize("offset", [-1, 1], ids=["an earlier run", "a later run"])
def test_P41_readiness_of_another_run_does_not_open_the_gate(offset: int) -> None:
    """The report is about another process, and does not show that the present one has a quorum and
    all writes."""
    node = waking_member("p2")

    assert node.rqlited_becomes_ready(run=node.replica.process.run + offset).is_empty


def test_P41_readiness_after_sigterm_does_not_open_the_gate() -> None:
    """The node has given up on this start, and the process is about to exit."""
    node = serving_member("p2")
    node.rqlited_exits("crashed")
    assert node.advance(limits.WAKE_DEADLINE).actions(fx.Terminate)

    assert node.rqlited_becomes_ready().is_empty


def test_start_for_a_wake_intent_counts_as_a_use() -> None:
    """A client of another node needs the database, so it stays awake for a whole timeout."""
    node = waking_member("p2")

    node.rqlited_becomes_ready()

    assert node.replica.sleep.last_used == node.now


@pytest.mark.parametrize("client_waits", [False, True])
def test_start_after_the_others_counts_as_a_use_only_if_a_client_waits(client_waits: bool) -> None:
    """Otherwise a member that starts late would keep an unused database awake."""
    node = hibernating_member("p2")
    node.receive(ms.ReplicaStatus(DATABASE, EPOCH + 1, "active"), sender="p1")
    if client_waits:
        node.client_requests()

    node.rqlited_becomes_ready()

    unused_for = node.now - node.replica.sleep.last_used
    assert unused_for == (0 if client_waits else node.config.hibernation_timeout)


def test_P41_first_member_requests_an_epoch_to_record_a_wake_at_once() -> None:
    """Nodes that are no members route their clients to the database only once it is recorded."""
    node = waking_member("p1")

    assert node.rqlited_becomes_ready().sent_one(ms.PromiseRequest).purpose == "wake"


def test_P41_restart_after_a_crash_requests_no_epoch() -> None:
    """The record says "active" already."""
    node = serving_member("p1")
    node.rqlited_exits("crashed")

    effects = node.rqlited_becomes_ready()

    assert "woken" in effects.logged
    assert not effects.sent(ms.PromiseRequest)


def test_P2_members_try_to_record_a_wake_in_rank_order() -> None:
    """Two members that request an epoch at the same time each promise it to themselves, and would
    collide for ever. So p2 makes each attempt one ``RANK_DELAY`` later than p1 would."""
    node = waking_member("p2")
    node.rqlited_becomes_ready()
    assert not node.advance(limits.RANK_DELAY - 1).sent(ms.PromiseRequest)
    epoch = node.advance(1).sent_one(ms.PromiseRequest).epoch

    # Nobody responds. So p2 fences each epoch at its timeout (P3), and waits as long again.
    for timeout in (2 * SECOND, 4 * SECOND, 8 * SECOND, 8 * SECOND):
        assert not node.advance(timeout - 1).stored(rows.EpochPromise)
        assert node.advance(1).stored(rows.EpochPromise) == [promise_to_nobody(epoch)]
        assert not node.advance(timeout + limits.RANK_DELAY - 1).sent(ms.PromiseRequest)
        epoch = node.advance(1).sent_one(ms.PromiseRequest).epoch


# --- clients of a node without a usable replica ---------------------------------------------------


def test_P40_non_member_sends_another_wake_intent_for_a_newer_sleep_and_after_a_delay() -> None:
    """The first intent cannot end the newer sleep, and any intent may be lost. But the responses to
    an intent bring the same record again, so that must not cause another one."""
    node = ready_node("p4", record())

    query = node.client_requests()
    node.advance(SECOND)
    newer = node.receive(record_update(phase="hibernating", epoch=EPOCH + 3), sender="p1")
    again = node.receive(record_update(phase="hibernating", epoch=EPOCH + 3), sender="p1")

    assert query.sent_one(ms.WakeIntent).epoch == EPOCH
    assert newer.sent_one(ms.WakeIntent).epoch == EPOCH + 3
    assert not newer.all_actions
    assert again.is_empty
    assert node.time_until("seek") == limits.WAKE_REPEAT


def test_non_member_routes_its_client_only_to_members_with_a_reachable_gateway() -> None:
    """p1 is down, and p2 takes no queries of other nodes."""
    node = ready_node("p4", record())
    node.client_requests()
    node.peer_goes_down("p1")
    node.receive_heartbeat("p2", gateway="")

    effects = node.receive(record_update(phase="active", epoch=EPOCH + 2), sender="p3")

    assert [hop.peer for hop in effects.action(fx.Route).hops] == ["p3"]


def test_replaced_member_sends_only_one_wake_intent_for_its_client() -> None:
    """It is still deleting its replica, so it routes the client like a non-member. The responses to
    an intent bring the same record again, so that must not cause another one."""
    node = waking_member("p2")
    without_p2 = ms.RecordUpdate(record(members=("p1", "p3", "p4"), stamp=NEWER_STAMP))
    node.receive(without_p2, sender="p1")

    query = node.client_requests()
    same_record = node.receive(without_p2, sender="p1")

    assert query.sent(ms.WakeIntent)
    assert not same_record.sent(ms.WakeIntent)


# --- members that have joined, or are joining -----------------------------------------------------


def test_R44_member_added_after_the_creation_is_treated_like_the_others() -> None:
    """p4 has replaced p3, so routes, an operator's requests and wake intents have to reach p4."""
    node = serving_member("p2", record(phase="active", members=("p1", "p2", "p4")))

    query = node.client_requests(elsewhere=True)
    order = node.step(ip.PutToSleep, request=-1)
    commit = node.receive(ms.SleepCommit(DATABASE, SLEEP_EPOCH, INDEX), sender="p1")

    assert {hop.peer for hop in query.action(fx.Route).hops} == {"p1", "p4"}
    assert order.recipients(ms.SleepRequest) == ["p1", "p4"]
    assert commit.recipients(ms.WakeIntent) == ["p1", "p4"]


def test_P6_candidate_does_not_count_among_the_members_that_store_a_new_list() -> None:
    """The leader p1 readmits p3, which has lost its data. Every later majority of the members must
    include one that has stored the new list, and the candidate is in no such majority."""
    node = serving_member("p1")
    node.receive(NOMINATION_OF_P4, sender="p2")
    node.receive(ms.JoinRequest(DATABASE, "a token", offer=member("p3")), sender="p3")
    node.probe_returns()
    node.receive(granted_promise(EPOCH + 1, "active", ready=True), sender="p2")
    node.rqlited_reports(ip.VotersRemoved, epoch=EPOCH + 1, ok=True)

    after_p4 = node.receive(ms.MembersStored(DATABASE, EPOCH + 1, stored=True), sender="p4")
    after_p2 = node.receive(ms.MembersStored(DATABASE, EPOCH + 1, stored=True), sender="p2")

    assert not after_p4.sent(ms.JoinOrder)
    assert after_p2.recipients(ms.JoinOrder) == ["p3"]


def test_row_of_an_incomplete_copy_is_erased_with_its_database() -> None:
    """Nothing of a dropped database may stay in the store."""
    node = ready_node("p2", *member_rows(record()), rows.Joining(DATABASE, join=3))

    effects = node.receive(ms.Dropped(DATABASE), sender="p1")

    assert f"joining/{DATABASE}" in effects.deleted_keys
