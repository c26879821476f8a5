"""When a client is served, waits, is routed elsewhere, or reads the sealed copy (P34, P35).

The database has the members p1, p2 and p3, unless a test gives others, and p1 leads it. The node
under test is the member p2, or p4, which has no replica. Its requests get the ids 1, 2 and so on.

A *sealed copy* is the file that a clean hibernation has left. A gateway worker may read it without
a wake, once a majority has confirmed that the database still sleeps (``CurrentRequest``). The
effect ``SealedCopy`` grants that permit if it is ``open``, and otherwise denies or revokes it.

A ``WakeIntent`` asks the members to wake a database. An *incarnation* is the id of one database,
which a later database of the same name does not share.
"""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Record, Seal, Stamp, initial_record, quarantined
from tests.protocol.driver import WORKER, Output, ScriptedNode
from tests.protocol.samples import (
    DATABASE,
    EPOCH,
    MEMBERS,
    member,
    member_rows,
    record,
    record_from_p1,
    store_id,
)
from tests.protocol.states import (
    SLEEP_EPOCH,
    draining_member,
    hibernating_member,
    member_that_voted_to_sleep,
    ready_node,
    serving_member,
    waking_member,
)

SECOND_WORKER = 2


def stopping_member() -> ScriptedNode:
    """Return a member that stops for the sleep in ``SLEEP_EPOCH``. Its rqlited has taken a snapshot
    at index 9, and has got SIGTERM."""
    node = member_that_voted_to_sleep("p2")
    node.receive(ms.SleepCommit(DATABASE, SLEEP_EPOCH, index=9), sender="p1")
    node.rqlited_reports(ip.Snapshotted, ok=True, applied=9)
    return node


def member_that_prepared_a_drop() -> ScriptedNode:
    """Return a member that has stopped for p1's drop, and waits for the outcome."""
    node = hibernating_member("p2")
    node.receive(ms.PrepareDrop(DATABASE, EPOCH + 1, until=node.now + SECOND), sender="p1")
    assert node.replica.state == "dropping"
    return node


def member_restarting_after_a_crash(members: tuple[str, ...] = MEMBERS) -> ScriptedNode:
    """Return a member of an active database whose rqlited has crashed, and is starting again."""
    active = record(phase="active", members=members, replicas=len(members))
    node = serving_member("p2", active, leader=members[0])
    node.rqlited_exits("crashed")
    return node


def sealed_member(**settings: Any) -> ScriptedNode:
    """Return a member that has had a sealed copy since ``EPOCH``. It has two gateway workers."""
    node = hibernating_member("p2", record(seal=Seal(EPOCH, applied=9)), **settings)
    node.step(ip.WorkerJoined, SECOND_WORKER)
    return node


def sealed_member_with_readers(*workers: int) -> ScriptedNode:
    """Return a sealed member that has given each of these workers a permit to read."""
    node = sealed_member()
    for worker in workers:
        request = node.step(ip.ReadSealed, worker, "myapp", "users").sent_one(ms.CurrentRequest)
        node.receive(ms.CurrentResponse(DATABASE, request.number, asleep=True), sender="p1")
    return node


def permits(effects: Output) -> list[tuple[int, bool]]:
    """Return each worker that was notified, and whether it may read the sealed copy."""
    return [(copy.worker, copy.open) for copy in effects.actions(fx.SealedCopy)]


# --- clients that wait for the local replica ------------------------------------------------------


@pytest.mark.parametrize(
    ("others", "state"),
    [(("p1", "p3"), "active"), (("p1", "p3", "p4"), "replacing")],
    ids=["active", "a surplus member has to leave"],
)
def test_client_waits_while_the_rqlited_of_a_serving_member_is_stopping(
    others: tuple[str, ...], state: str
) -> None:
    """The record gives this member another Raft node id, so its rqlited restarts. The state still
    says that it serves, but a query would go to a process that is exiting."""
    node = serving_member("p2")
    members = (member("p2", join=3), *(member(peer) for peer in others))
    newer = record_from_p1(phase="active", epoch=EPOCH + 1, stamp=Stamp(1, EPOCH + 1, 0))
    node.receive(ms.RecordUpdate(evolve(newer, members=members)), sender="p1")
    assert (node.replica.state, node.replica.process.state) == (state, "stopping")

    assert node.client_requests().is_empty
    assert node.replica.waiters == [1]


def test_client_waits_while_an_idle_member_restarts_to_replay_its_log() -> None:
    """The replica differs from the others, so it must not be read before the replay."""
    node = draining_member("p2")
    node.receive(ms.SleepAbort(DATABASE, SLEEP_EPOCH, "it differs", odd=("p2",)), sender="p1")
    assert (node.replica.state, node.replica.process.state) == ("idle", "stopping")

    assert node.client_requests().is_empty
    assert node.replica.waiters == [1]


def test_client_waits_while_the_database_is_being_created() -> None:
    """The first record already says ``active``, but no member serves yet."""
    node = ready_node("p2")
    first_members = tuple(member(peer, store=store_id(peer)) for peer in MEMBERS)
    created = initial_record(evolve(record().creation, members=first_members))
    node.receive(ms.RecordUpdate(created), sender="p1")
    assert node.replica.state == "creating"

    assert node.client_requests().is_empty
    assert node.replica.waiters == [1]


def test_client_waits_for_the_outcome_of_a_prepared_drop() -> None:
    """The member must not start now, but the drop may still be aborted."""
    node = member_that_prepared_a_drop()

    assert node.client_requests().is_empty
    assert node.replica.waiters == [1]


def test_R38_each_client_of_a_waking_member_gets_one_answer_when_rqlited_is_ready() -> None:
    """Every request gets exactly one response, so an answered one must leave the queue."""
    node = waking_member("p2")

    while_starting = node.client_requests() + node.client_requests()
    when_ready = node.rqlited_becomes_ready()

    assert while_starting.is_empty
    assert when_ready.actions(fx.Answer) == [fx.Answer(1), fx.Answer(2)]
    assert node.replica.waiters == []


def test_R38_only_the_first_client_of_a_stopping_member_causes_a_wake() -> None:
    """One wake serves all clients that wait for it."""
    node = member_that_voted_to_sleep("p2")
    node.receive(ms.SleepCommit(DATABASE, SLEEP_EPOCH, index=9), sender="p1")

    assert node.client_requests().sent(ms.WakeIntent)
    assert node.client_requests().is_empty


def test_R38_client_of_a_quarantined_replica_is_rejected_at_once() -> None:
    """Only an operator ends a quarantine, so the client would wait for ever."""
    node = serving_member("p2")
    # This stands for a conflict of names that has stopped the replica. Its record would normally
    # be quarantined too, and an earlier check would reject the client.
    node.replica.state = "quarantined"

    assert node.client_requests().action(fx.Answer).problem == "instance-failed"


# --- members that cannot serve --------------------------------------------------------------------


@pytest.mark.parametrize(
    ("cause", "members", "hops"),
    [
        pytest.param("data_missing", ("p1", "p2"), ["p1"], id="no data"),
        pytest.param("data_foreign", ("p1", "p2"), ["p1"], id="data of another rqlite version"),
        pytest.param("disk", ("p1", "p2"), ["p1"], id="failing disk"),
        pytest.param("data_damaged", ("p1", "p2", "p3"), ["p1", "p3"], id="damaged data"),
    ],
)
def test_member_without_a_usable_replica_routes_to_the_other_members(
    cause: str, members: tuple[str, ...], hops: list[str]
) -> None:
    """The others still serve, so the client need not wait for this member's repair."""
    node = member_restarting_after_a_crash(members)
    node.rqlited_exits(cause)

    route = node.client_requests().action(fx.Route)

    assert sorted(hop.peer for hop in route.hops) == hops


@pytest.mark.parametrize("cause", ["data_missing", "data_foreign", "disk", "data_damaged"])
def test_only_member_keeps_its_client_although_its_replica_is_unusable(cause: str) -> None:
    """No other node can serve the client, so it waits for the next start."""
    node = member_restarting_after_a_crash(members=("p2",))
    node.rqlited_exits(cause)

    node.client_requests()

    assert node.replica.waiters == [1]


def test_waiting_client_is_routed_when_the_start_finds_no_data() -> None:
    """The start that it waited for will not succeed, but the other members can serve it."""
    node = member_restarting_after_a_crash()
    node.client_requests()

    effects = node.rqlited_exits("data_missing")

    assert effects.action(fx.Route).request == 1
    assert node.replica.waiters == []


def test_client_of_a_member_without_data_is_routed_when_a_record_names_another_member() -> None:
    """The client has waited here only because the node knew of nobody else to serve it."""
    node = member_restarting_after_a_crash(members=("p2",))
    node.rqlited_exits("data_missing")
    node.client_requests()
    grown = record_from_p1(
        phase="active", epoch=9, members=("p1", "p2"), replicas=1, stamp=Stamp(1, 9, 0)
    )

    effects = node.receive(ms.RecordUpdate(grown), sender="p1")

    assert effects.action(fx.Route).request == 1
    assert node.replica.waiters == []


def test_stalled_member_routes_its_client_to_the_other_members() -> None:
    """A gateway sets ``elsewhere`` when the local rqlited does not respond."""
    node = serving_member("p2")

    effects = node.client_requests(elsewhere=True)

    assert effects.all_actions == [effects.action(fx.Route)]


def test_stalled_member_keeps_its_client_if_no_other_member_is_live() -> None:
    """The gateway asks for another member, but the local rqlited is the only one left to try."""
    node = serving_member("p2")
    node.peer_goes_down("p1")
    node.peer_goes_down("p3")

    assert node.client_requests(elsewhere=True).action(fx.Answer).problem is None


def test_member_that_has_recovered_serves_the_client_that_waited_for_the_others() -> None:
    """The client came while the local disk was failing, so it waits for the others to wake. This
    member can serve by now, so the next record makes it retry the request, even if that record
    still says ``hibernating``."""
    node = waking_member("p2")
    node.rqlited_exits("disk")
    node.client_requests()
    node.advance(2 * limits.RESTART_BACKOFF)
    node.rqlited_becomes_ready()

    effects = node.receive(ms.RecordUpdate(record(phase="hibernating")), sender="p1")

    assert effects.action(fx.Answer) == fx.Answer(1)


# --- dropped and unknown names --------------------------------------------------------------------


@pytest.mark.parametrize("creates", [True, False], ids=["writer creates", "reader looks up"])
def test_R1_R23_waiting_client_of_a_member_starts_over_after_a_drop(creates: bool) -> None:
    """The client wants the name, and not the dropped incarnation. A write creates the name again,
    while a read only asks whether it exists."""
    node = member_that_prepared_a_drop()
    node.client_requests(creates=creates)

    effects = node.receive(ms.Dropped(DATABASE), sender="p1")

    assert bool(effects.sent(ms.CreateRequest)) == creates
    assert bool(effects.sent(ms.LookupRequest)) == (not creates)


@pytest.mark.parametrize("creates", [True, False], ids=["writer creates", "reader looks up"])
def test_R1_R23_waiting_client_of_a_non_member_starts_over_after_a_drop(creates: bool) -> None:
    """The wake that it waits for will never come. A write creates the name again, while a read only
    asks whether it exists."""
    node = ready_node("p4", record(phase="hibernating"))
    node.client_requests(creates=creates)

    effects = node.receive(ms.Dropped(DATABASE), sender="p1")

    assert bool(effects.sent(ms.CreateRequest)) == creates
    assert bool(effects.sent(ms.LookupRequest)) == (not creates)


def test_R1_forwarded_client_is_rejected_after_a_drop() -> None:
    """Only the node to which the client is connected creates the name again."""
    node = member_that_prepared_a_drop()
    node.client_requests(forwarded=True)

    effects = node.receive(ms.Dropped(DATABASE), sender="p1")

    assert effects.action(fx.Answer).problem == "not-a-member"


def test_R23_read_waits_for_a_creation_that_this_node_requested() -> None:
    """The database is about to exist, so the read needs neither a lookup nor an error."""
    node = ready_node("p4")
    node.client_requests("new", creates=True)

    assert node.client_requests("new", creates=False).is_empty


@pytest.mark.parametrize("creates", [True, False], ids=["writer", "reader"])
def test_client_of_an_unknown_name_is_routed_when_the_record_arrives(creates: bool) -> None:
    """The record ends the creation or the lookup, and nothing of the request may stay behind."""
    node = ready_node("p4")
    node.client_requests(creates=creates)

    effects = node.receive(ms.RecordUpdate(record(phase="active")), sender="p1")

    assert effects.action(fx.Route).request == 1
    assert node.state.lookups == set()


def test_P61_creation_is_requested_only_when_the_node_has_synced() -> None:
    """A syncing node may yet learn that the name exists."""
    node = ScriptedNode("p4")
    node.boot()

    while_syncing = node.client_requests("new")
    when_synced = node.sync_with("p1") + node.sync_with("p2") + node.advance(0)

    assert not while_syncing.sent(ms.CreateRequest)
    assert when_synced.sent(ms.CreateRequest)


def test_P61_record_of_unknown_data_is_requested_only_when_the_node_has_synced() -> None:
    """The sync may bring the record. If not, the node has to ask whether the database was
    dropped."""
    node = ScriptedNode("p4")
    node.boot()
    node.receive_heartbeat("p1")

    while_syncing = node.step(ip.DataFound, places=(("myapp_old", "s2-99-00"),))
    when_synced = node.sync_with("p1") + node.sync_with("p2") + node.advance(0)

    assert not while_syncing.sent(ms.SyncWant)
    assert when_synced.sent_one(ms.SyncWant).want == ("s2-99-00",)


# --- clients that wait for other nodes ------------------------------------------------------------


@pytest.mark.parametrize(
    ("down", "problem"),
    [((), "wake-timeout"), (MEMBERS, "members-unheard")],
    ids=["members are live", "members are down"],
)
def test_clients_of_a_remote_wake_share_one_deadline_and_get_the_cause(
    down: tuple[str, ...], problem: str
) -> None:
    """One wake intent serves all waiting clients, so a later one neither repeats it nor extends the
    wait. The error says whether any member was reachable."""
    node = ready_node("p4", record(phase="hibernating"), wake_deadline=SECOND)
    for peer in down:
        node.peer_goes_down(peer)
    node.client_requests()
    node.advance(SECOND - 1)

    second_request = node.client_requests()
    at_the_deadline = node.advance(1)

    assert second_request.is_empty
    assert [answer.problem for answer in at_the_deadline.actions(fx.Answer)] == [problem, problem]


def test_client_of_an_active_database_waits_until_a_member_is_reachable() -> None:
    """There is nothing to wake, and the first heartbeat of a member gives the client a route."""
    node = ready_node("p4", record(phase="active"))
    for peer in MEMBERS:
        node.peer_goes_down(peer)

    while_all_are_down = node.client_requests()
    at_the_heartbeat = node.receive_heartbeat("p1")

    assert while_all_are_down.is_empty
    assert at_the_heartbeat.action(fx.Route).request == 1
    assert node.time_until("seek") is None


def test_client_is_routed_only_to_members_that_have_sent_a_heartbeat() -> None:
    """The address of a member's gateway comes with its heartbeats."""
    node = ScriptedNode("p4", record(phase="active"))
    node.boot()
    node.receive_heartbeat("p3")

    route = node.client_requests().action(fx.Route)

    assert [hop.peer for hop in route.hops] == ["p3"]


OLD_RECORDS = [
    pytest.param(record(phase="active", epoch=EPOCH - 1), id="record from before the sleep"),
    pytest.param(record(phase="hibernating", epoch=EPOCH), id="record of the same sleep"),
]


@pytest.mark.parametrize("old", OLD_RECORDS)
def test_old_news_does_not_make_a_non_member_repeat_its_wake_intent(old: Record) -> None:
    """The responses to another intent would bring the same record again, without end."""
    node = ready_node("p4", record(phase="hibernating", epoch=EPOCH))
    assert node.client_requests().sent(ms.WakeIntent)

    effects = node.receive(ms.RecordUpdate(old), sender="p1") + node.receive_heartbeat("p1")

    assert not effects.sent(ms.WakeIntent)


@pytest.mark.parametrize("old", OLD_RECORDS)
def test_old_news_does_not_make_a_member_without_data_repeat_its_wake_intent(old: Record) -> None:
    """Its client waits for the other members to wake. The responses to another intent would bring
    the same record again, without end."""
    node = waking_member("p2")
    node.rqlited_exits("data_missing")
    assert node.client_requests().sent(ms.WakeIntent)

    effects = node.receive(ms.RecordUpdate(old), sender="p1") + node.receive_heartbeat("p1")

    assert not effects.sent(ms.WakeIntent)


# --- reads of the sealed copy ---------------------------------------------------------------------


@pytest.mark.parametrize(
    ("cause", "wal_empty", "kept"),
    [("stopped", True, [Seal(SLEEP_EPOCH, applied=9)]), ("killed", False, [])],
    ids=["clean stop", "writes are left in the WAL"],
)
def test_P34_runtime_is_told_to_keep_the_file_only_after_a_clean_stop(
    cause: str, wal_empty: bool, kept: list[Seal]
) -> None:
    """The runtime honours a permit only for a file that it was told to keep, so that file must have
    all the data."""
    node = stopping_member()

    effects = node.rqlited_exits(cause, wal_empty=wal_empty)

    assert [keep.seal for keep in effects.actions(fx.KeepCopy)] == kept


def test_P34_P35_copy_that_matches_the_seal_is_read_once_a_majority_confirms_the_sleep() -> None:
    """The copy has all writes from before the sleep, and any later write needs a majority awake."""
    node = stopping_member()
    node.rqlited_exits("stopped")
    sealed = record_from_p1(epoch=SLEEP_EPOCH, seal=Seal(SLEEP_EPOCH, applied=9))
    node.receive(ms.RecordUpdate(sealed), sender="p1")
    request = node.step(ip.ReadSealed, WORKER, "myapp", "users").sent_one(ms.CurrentRequest)

    effects = node.receive(ms.CurrentResponse(DATABASE, request.number, asleep=True), sender="p1")

    assert permits(effects) == [(WORKER, True)]


@pytest.mark.parametrize(
    "seal",
    [Seal(SLEEP_EPOCH + 3, applied=9), Seal(SLEEP_EPOCH, applied=10)],
    ids=["later sleep", "later index"],
)
def test_P34_copy_that_differs_from_the_recorded_seal_is_not_read(seal: Seal) -> None:
    """This member has stopped in ``SLEEP_EPOCH`` at index 9. The seal is of a later sleep or index,
    so its file may lack writes."""
    node = stopping_member()
    node.rqlited_exits("stopped")
    node.receive(ms.RecordUpdate(record_from_p1(epoch=seal.epoch, seal=seal)), sender="p1")

    effects = node.step(ip.ReadSealed, WORKER, "myapp", "users")

    assert permits(effects) == [(WORKER, False)]


def test_P34_start_waits_for_the_sealed_readers_of_every_worker() -> None:
    """rqlited replaces the file when it starts. So each worker must have closed it, or exited."""
    node = sealed_member_with_readers(WORKER, SECOND_WORKER)

    at_the_wake = node.client_requests()
    revision = at_the_wake.actions(fx.SealedCopy)[1].revision
    after_the_first = node.step(ip.WorkerLeft, WORKER)
    after_the_second = node.step(ip.SealedAck, SECOND_WORKER, DATABASE, revision, in_flight=0)

    assert permits(at_the_wake) == [(WORKER, False), (SECOND_WORKER, False)]
    assert not at_the_wake.actions(fx.Start)
    assert after_the_first.is_empty
    assert after_the_second.actions(fx.Start)


@pytest.mark.parametrize(
    ("incarnation", "revisions_behind", "in_flight"),
    [(DATABASE, 0, 1), (DATABASE, 1, 0), ("s2-99-00", 0, 0)],
    ids=["a read still runs", "earlier revision", "another database"],
)
def test_P34_start_ignores_an_acknowledgement_that_does_not_end_the_reads(
    incarnation: str, revisions_behind: int, in_flight: int
) -> None:
    """The worker may still read the file that rqlited would replace."""
    node = sealed_member_with_readers(WORKER)
    revoked = node.client_requests().action(fx.SealedCopy)
    revision = revoked.revision - revisions_behind

    assert node.step(ip.SealedAck, WORKER, incarnation, revision, in_flight).is_empty


def test_P35_confirmation_serves_only_the_readers_that_arrived_before_it_was_requested() -> None:
    """The responses may predate a later read, and miss a write from just before it. So that reader
    needs a round of its own."""
    node = sealed_member()
    first = node.step(ip.ReadSealed, WORKER, "myapp", "users").sent_one(ms.CurrentRequest)
    node.step(ip.ReadSealed, SECOND_WORKER, "myapp", "users")
    first_response = ms.CurrentResponse(DATABASE, first.number, asleep=True)

    first_round = node.receive(first_response, sender="p1")
    repetition = node.receive(first_response, sender="p1")
    number = first_round.sent_one(ms.CurrentRequest).number
    second_round = node.receive(ms.CurrentResponse(DATABASE, number, asleep=True), sender="p1")

    assert permits(first_round) == [(WORKER, True)]
    assert repetition.is_empty
    assert permits(second_round) == [(SECOND_WORKER, True)]
    assert (node.replica.gate.current, node.time_until("current")) == (None, None)


def test_P35_request_for_confirmation_names_the_epoch_of_the_seal_and_the_members() -> None:
    """The others must say whether anything has happened since the seal, whatever this member has
    promised meanwhile. The stamp identifies the list of members whose majority is counted."""
    node = sealed_member_with_readers(WORKER)
    node.receive(ms.PromiseRequest(DATABASE, EPOCH + 5, "wake", node.record.stamp), sender="p3")

    request = node.step(ip.ReadSealed, WORKER, "myapp", "users").sent_one(ms.CurrentRequest)

    assert (request.epoch, request.stamp) == (EPOCH, node.record.stamp)


def test_P35_member_confirms_a_sleep_only_until_it_promises_a_higher_epoch() -> None:
    """A member raises its promise before each start, so a higher promise may mean that there were
    writes since the seal."""
    node = sealed_member()
    request = ms.CurrentRequest(DATABASE, number=1, epoch=EPOCH, stamp=node.record.stamp)

    before_the_promise = node.receive(request, sender="p1")
    node.receive(ms.PromiseRequest(DATABASE, EPOCH + 1, "wake", node.record.stamp), sender="p3")
    after_the_promise = node.receive(request, sender="p1")

    assert before_the_promise.sent_one(ms.CurrentResponse).asleep
    assert not after_the_promise.sent_one(ms.CurrentResponse).asleep


def test_P35_member_that_sleeps_again_does_not_confirm_an_earlier_sleep() -> None:
    """The database was awake between the two sleeps, so the requester's copy may lack writes."""
    node = stopping_member()
    node.rqlited_exits("stopped")
    request = ms.CurrentRequest(DATABASE, number=1, epoch=EPOCH - 2, stamp=node.record.stamp)

    assert not node.receive(request, sender="p1").sent_one(ms.CurrentResponse).asleep


def test_P35_wake_denies_all_readers_that_wait_for_a_confirmation() -> None:
    """The start is about to replace the file, and each worker has to get a response."""
    node = sealed_member()
    node.step(ip.ReadSealed, WORKER, "myapp", "users")
    node.step(ip.ReadSealed, SECOND_WORKER, "myapp", "users")

    effects = node.client_requests()

    assert permits(effects) == [(WORKER, False), (SECOND_WORKER, False)]
    assert node.time_until("current") is None


def test_R39_read_repeats_its_request_if_the_members_are_slow() -> None:
    """If reads woke their databases instead, slow nodes would become slower still."""
    node = sealed_member()
    request = node.step(ip.ReadSealed, WORKER, "myapp", "users").sent_one(ms.CurrentRequest)

    before_the_timeout = node.advance(limits.CURRENT_TIMEOUT - 1)
    at_the_timeout = node.advance(1)
    late = node.receive(ms.CurrentResponse(DATABASE, request.number, asleep=True), sender="p1")

    assert before_the_timeout.is_empty
    assert at_the_timeout.messages == [("p1", request), ("p3", request)]
    assert not at_the_timeout.all_actions
    assert permits(late) == [(WORKER, True)]


def test_R39_read_stops_waiting_for_members_that_never_respond() -> None:
    """The worker must get a response. After the denial, its client wakes the database as usual."""
    node = sealed_member()
    node.step(ip.ReadSealed, WORKER, "myapp", "users")

    assert permits(node.advance(limits.CURRENT_LONGEST - 1)) == []
    assert permits(node.advance(1)) == [(WORKER, False)]


def test_R39_frequent_reads_wake_the_database_in_the_background() -> None:
    """The worker reports so many reads that their confirmations cost more than a wake would."""
    node = sealed_member(wake_behind=SECOND)
    node.step(ip.SealedReadServed, DATABASE)

    effects = node.advance(SECOND)

    assert effects.sent(ms.WakeIntent)
    assert effects.actions(fx.Start)


def test_R39_frequent_reads_wake_nothing_on_a_node_without_a_free_slot() -> None:
    """``SealedReadServed`` reports frequent reads, after which a database usually wakes in the
    background, ``wake_behind`` later. No client waits for that wake, so it must evict nothing."""
    node = sealed_member(wake_behind=SECOND, max_databases=0)
    node.step(ip.SealedReadServed, DATABASE)

    assert not node.advance(SECOND).sent(ms.WakeIntent)
    assert node.replica.state == "hibernating"


def test_R39_frequent_reads_wake_nothing_if_the_node_of_another_member_is_full() -> None:
    """A wake starts all members, so it would evict a database on that node."""
    node = sealed_member(wake_behind=SECOND)
    node.receive_heartbeat("p3", room=0)
    node.step(ip.SealedReadServed, DATABASE)

    assert not node.advance(SECOND).sent(ms.WakeIntent)


@pytest.mark.parametrize(
    "row",
    [rows.EpochPromise(DATABASE, EPOCH + 1, ""), rows.Forgotten(DATABASE)],
    ids=["a start has fenced the next epoch", "its promises are lost"],
)
def test_P41_restarted_member_does_not_read_a_copy_on_which_rqlited_may_have_run(row: Any) -> None:
    """The seal in its record then says nothing about the file."""
    node = ready_node("p2", *member_rows(record(seal=Seal(EPOCH, applied=9))), row)

    effects = node.step(ip.ReadSealed, WORKER, "myapp", "users")

    assert permits(effects) == [(WORKER, False)]
    assert not effects.sent(ms.CurrentRequest)


@pytest.mark.parametrize(
    "row",
    [rows.Joining(DATABASE, join=4), record(seal=Seal(EPOCH, applied=9), fenced=True)],
    ids=["its copy is incomplete", "its generation has ended"],
)
def test_P34_restarted_member_does_not_read_a_file_that_may_lack_writes(row: Any) -> None:
    """Its promise is still that of the seal, but the seal says nothing about this file, or about
    the next generation."""
    node = ready_node("p2", *member_rows(record(seal=Seal(EPOCH, applied=9))), row)

    effects = node.step(ip.ReadSealed, WORKER, "myapp", "users")
    effects += node.advance(limits.CURRENT_LONGEST)

    assert not effects.sent(ms.CurrentRequest)
    assert permits(effects) == [(WORKER, False)]


def test_P62_member_that_may_have_lost_promises_still_asks_about_the_epoch_of_its_copy() -> None:
    """It no longer confirms the sleep itself, so the other members have to."""
    node = sealed_member_with_readers(WORKER)
    node.receive(ms.RollbackNotice("", node.state.life + 1, "", 0), sender="p1")

    request = node.step(ip.ReadSealed, WORKER, "myapp", "users").sent_one(ms.CurrentRequest)

    assert request.epoch == EPOCH


@pytest.mark.parametrize("seal", [Seal(EPOCH, applied=9), None], ids=["sealed", "not sealed"])
def test_reader_is_invited_to_try_again_only_if_the_queued_start_will_be_readable(
    seal: Seal | None,
) -> None:
    node = hibernating_member("p2", record(seal=seal), max_databases=0)
    node.receive(ms.WakeIntent(DATABASE, EPOCH), sender="p1")

    denial = node.step(ip.ReadSealed, WORKER, "myapp", "users").action(fx.SealedCopy)

    assert (denial.open, denial.retry) == (False, seal is not None)


def test_P15_quarantine_ends_the_reads_of_the_sealed_copy() -> None:
    """The name now means another database."""
    node = sealed_member_with_readers(WORKER)

    effects = node.receive(ms.RecordUpdate(quarantined(node.record)), sender="p1")

    assert permits(effects) == [(WORKER, False)]


def test_P34_permit_names_the_seal_of_the_copy() -> None:
    """The runtime honours it only for the very file that this stop has left."""
    node = sealed_member()
    request = node.step(ip.ReadSealed, WORKER, "myapp", "users").sent_one(ms.CurrentRequest)

    effects = node.receive(ms.CurrentResponse(DATABASE, request.number, asleep=True), sender="p1")

    assert effects.action(fx.SealedCopy).seal == Seal(EPOCH, applied=9)


def test_P34_copy_is_not_read_during_a_second_start() -> None:
    """The first rqlited may have taken part in a write. The client waits for the wake here, and is
    neither sent to another member nor invited to try again."""
    node = sealed_member()
    node.client_requests()
    node.rqlited_exits("crashed")
    node.advance(node.time_until("backoff") or 0)
    assert node.replica.process.state == "starting"

    denial = node.step(ip.ReadSealed, WORKER, "myapp", "users").action(fx.SealedCopy)

    assert (denial.open, denial.hops, denial.retry) == (False, (), False)


def test_P34_copy_is_not_read_while_a_first_start_is_ended() -> None:
    """Nor is the worker invited to try again, because no start follows that could be read."""
    node = sealed_member()
    node.client_requests()
    members = (member("p1"), member("p2", join=3), member("p3"))
    readmitted = evolve(node.record, members=members, stamp=Stamp(1, EPOCH + 1, 0))
    version = record_from_p1(epoch=EPOCH + 1).version
    node.receive(ms.RecordUpdate(evolve(readmitted, version=version)), sender="p1")
    assert (node.replica.state, node.replica.process.state) == ("waking", "stopping")

    denial = node.step(ip.ReadSealed, WORKER, "myapp", "users").action(fx.SealedCopy)

    assert (denial.open, denial.retry) == (False, False)


@pytest.mark.parametrize("event", ["ready", "crash"])
def test_P34_reads_during_a_first_start_end_when_rqlited_may_have_written(event: str) -> None:
    node = sealed_member()
    node.client_requests()
    request = node.step(ip.ReadSealed, WORKER, "myapp", "users").sent_one(ms.CurrentRequest)
    for peer in ("p1", "p3"):
        effects = node.receive(ms.CurrentResponse(DATABASE, request.number, True), sender=peer)
    assert permits(effects) == [(WORKER, True)]

    effects = node.rqlited_becomes_ready() if event == "ready" else node.rqlited_exits("crashed")

    assert permits(effects) == [(WORKER, False)]
    assert not effects.action(fx.SealedCopy).retry


# --- the order of the routes ----------------------------------------------------------------------


def routes(node: ScriptedNode) -> list[str]:
    return [hop.peer for hop in node.client_requests().action(fx.Route).hops]


def non_member_of_an_active_database() -> ScriptedNode:
    node = ready_node("p4", record(phase="active"))
    for peer in MEMBERS:
        node.step(ip.PortsChecked, peer, "first", ())
    return node


@pytest.mark.parametrize("cause", ["stopping", "closed port"])
def test_member_that_would_probably_not_respond_is_routed_to_last(cause: str) -> None:
    node = non_member_of_an_active_database()
    first, *others = routes(node)

    if cause == "stopping":
        node.receive_heartbeat(first, away=60 * SECOND)
    else:
        node.step(ip.PortsChecked, first, "first", ("gateway",))

    assert routes(node) == [*others, first]


def test_P82_degraded_members_get_no_queries_unless_the_quorum_needs_them() -> None:
    """A write at a member whose disk hangs would be in doubt."""
    node = non_member_of_an_active_database()

    node.step(ip.DegradationChanged, "p1", "hung-disk")
    assert sorted(routes(node)) == ["p2", "p3"]

    node.step(ip.DegradationChanged, "p2", "slow-disk")
    assert sorted(routes(node)) == ["p1", "p2", "p3"]


def test_client_of_full_members_waits_for_a_slot_and_then_gets_that_cause() -> None:
    node = ready_node("p4", record())
    for peer in MEMBERS:
        node.receive_heartbeat(peer, room=0)
    node.client_requests()

    effects = node.advance(node.config.wake_deadline)
    assert effects.actions(fx.ExtendWake)
    assert not effects.actions(fx.Answer)

    effects = node.advance(node.config.room_deadline + 2 * node.config.wake_deadline)
    assert effects.action(fx.Answer).problem == "max-databases"
    assert not effects.actions(fx.ExtendWake)
