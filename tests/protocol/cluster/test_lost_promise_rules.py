"""How a rolled-back or lost store is detected, and what a node may do until it has recovered its
promises (P62, P71).

The node under test is p1, on the store s1, and the database's members are p1, p2 and p3, unless a
test says otherwise. A store's ``life`` says that it is the n-th store of its node, and ``promised``
counts its steps that promised anything. Peers remember both, and send a ``RollbackNotice`` with
their values to a node that is behind. A ``Forgotten`` row means that the node has lost its promises
for a database. A candidate is listed in the record, but has not joined yet.

A store's ``trail`` lists the last processes that ran on it, each with its count of promises. A node
that learns that it has lost a store begins a *new life*: it takes a new store id, syncs again, and
treats all its promises as lost.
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
from protocol.wire.records import Attempt, Preference, Record, Stamp, Version
from tests.protocol.driver import BOOT_TIME, ScriptedNode
from tests.protocol.samples import (
    DATABASE,
    EPOCH,
    NODES,
    identity_row,
    known_row,
    member,
    member_rows,
    record,
)
from tests.protocol.states import (
    SLEEP_EPOCH,
    hibernating_member,
    idle_member,
    ready_node,
    serving_member,
)

NOTICE_OF_A_LOST_STORE = ms.RollbackNotice(store="", life=3, process="", promised=0)
"""The peer knows a third store of p1, so the present one must be the replacement of a lost one."""
REQUEST_FOR_EPOCH_9 = ms.PromiseRequest(DATABASE, 9, "wake", record().stamp)
OTHER_DATABASE = "s3-1-00"
OTHER_RECORD = record(incarnation=OTHER_DATABASE, name="other", members=("p1", "p2"))


def report_of_highest_promise(epoch: int) -> ms.LostPromisesResponse:
    """Return a member's report. It also names a database that p1 does not know."""
    unknown = ms.HighestPromise("s9-1-00", 99)
    return ms.LostPromisesResponse((unknown, ms.HighestPromise(DATABASE, epoch)))


# --- detecting that a store is behind -------------------------------------------------------------


@pytest.mark.parametrize(
    "heartbeat",
    [
        pytest.param({"promised": 2}, id="fewer promises"),
        pytest.param({"store": "clone"}, id="another store in the same life"),
        pytest.param({"life": 1, "promised": 9}, id="an earlier life"),
        pytest.param(
            {"process": "next", "promised": 9}, id="the known process is not in its trail"
        ),
        pytest.param(
            {"process": "next", "promised": 9, "trail": (rows.ProcessMark("first", promised=2),)},
            id="its trail has fewer promises for the known process",
        ),
    ],
)
def test_P62_heartbeat_of_a_store_that_is_behind_gets_a_notice(heartbeat: dict[str, Any]) -> None:
    """A restored store counts on from its old value, so a high count alone proves nothing. The
    trail of its earlier processes must include all that p1 remembers."""
    remembered = known_row("p2", store="s2", life=2, process="first", promised=3)
    node = ScriptedNode("p1", remembered)
    node.boot()

    effects = node.receive_heartbeat("p2", **{"life": 2} | heartbeat)

    assert effects.sent(ms.RollbackNotice) == [ms.RollbackNotice("s2", 2, "first", 3)]
    assert node.state.nodes["p2"] == remembered


@pytest.mark.parametrize(
    ("changed", "trail"),
    [
        pytest.param({"promised": 4}, (), id="more promises"),
        pytest.param({"life": 3, "store": "new", "promised": 0}, (), id="a later life"),
        pytest.param(
            {"process": "next"},
            (rows.ProcessMark("first", promised=3), rows.ProcessMark("second", promised=3)),
            id="a later process whose trail has the known one",
        ),
    ],
)
def test_P62_heartbeat_of_a_store_that_has_advanced_is_remembered(
    changed: dict[str, Any], trail: tuple[rows.ProcessMark, ...]
) -> None:
    """A later rollback of p2 can be noticed only against the newest state that p1 has stored."""
    remembered = known_row("p2", store="s2", life=2, process="first", promised=3)
    node = ScriptedNode("p1", remembered)
    node.boot()

    effects = node.receive_heartbeat("p2", trail=trail, **{"life": 2} | changed)

    assert not effects.sent(ms.RollbackNotice)
    assert effects.stored(rows.Known) == [evolve(remembered, **changed)]


@pytest.mark.parametrize("store", ["", "s2"], ids=["store unknown", "store known"])
def test_P62_store_known_only_through_other_nodes_gets_no_rollback_notice(store: str) -> None:
    """p1 remembers no process of p2, so the first heartbeat cannot be behind one."""
    node = ScriptedNode("p1", rows.Known("p2", joined=True, store=store, life=1))
    node.boot()

    effects = node.receive_heartbeat("p2")

    assert not effects.sent(ms.RollbackNotice)


@pytest.mark.parametrize(
    ("message", "increase"),
    [
        pytest.param(evolve(REQUEST_FOR_EPOCH_9, epoch=10), 1, id="a new epoch"),
        pytest.param(REQUEST_FOR_EPOCH_9, 0, id="an epoch that is promised already"),
        pytest.param(ms.PrepareDrop(DATABASE, 9, BOOT_TIME + limits.DROP_FRESH), 1, id="a drop"),
        pytest.param(ms.CreateRequest(Attempt(1, "p2"), "myapp", "other", 3), 1, id="a name"),
    ],
)
def test_P62_store_counter_grows_with_each_promise_that_others_rely_on(
    message: ms.Message, increase: int
) -> None:
    """Peers notice the loss of a promise only if it has raised the count in the heartbeats."""
    promise = rows.EpochPromise(DATABASE, 9, holder="p2")
    node = ready_node("p1", identity_row("p1", promised=7), *member_rows(record()), promise)

    node.receive(message, sender="p2")

    heartbeat = node.step(ip.PeerConnected, "p2").sent_one(ms.Heartbeat)
    assert heartbeat.promised == 7 + increase


@pytest.mark.parametrize(
    ("epoch", "writer", "halts"),
    [
        pytest.param(8, "s1", True, id="own record above the promise"),
        pytest.param(7, "s1", False, id="own record in the promised epoch"),
        pytest.param(8, "s2", False, id="record of another store"),
    ],
)
def test_P5_P71_only_an_own_record_above_the_promise_reveals_a_rollback(
    epoch: int, writer: str, halts: bool
) -> None:
    """A node promises an epoch to itself before it writes in it. If it has written in epoch 8 and
    remembers only 7, its store has gone back in time."""
    node = ScriptedNode("p1", *member_rows(record()), rows.EpochPromise(DATABASE, 7, holder="p1"))
    node.boot()

    written = record(version=Version(generation=1, epoch=epoch, sequence=0, writer=writer))
    effects = node.receive(ms.RecordUpdate(written), sender="p2")

    assert bool(effects.actions(fx.Halt)) == halts


@pytest.mark.parametrize(
    ("whole", "notice", "halts"),
    [
        pytest.param(True, ms.RollbackNotice("s1", 1, "before", 7), False, id="the same state"),
        pytest.param(True, ms.RollbackNotice("s1", 1, "before", 8), True, id="one more promise"),
        pytest.param(True, ms.RollbackNotice("s1", 1, "later", 0), True, id="a later process"),
        pytest.param(True, ms.RollbackNotice("other", 2, "", 0), True, id="a successor store"),
        pytest.param(True, ms.RollbackNotice("other", 1, "", 0), False, id="a lost first store"),
        pytest.param(False, ms.RollbackNotice("other", 2, "", 0), False, id="a store never synced"),
    ],
)
def test_P71_old_copy_of_a_store_stops_its_node_and_a_new_store_does_not(
    whole: bool, notice: ms.RollbackNotice, halts: bool
) -> None:
    """An old copy has forgotten Raft entries that it has acknowledged, so it must never vote again.
    A store that has never synced (is not ``whole``) is new, and only replaces a lost one."""
    identity = identity_row("p1", store="s1", life=1, process="before", promised=7, whole=whole)
    node = ScriptedNode("p1", identity)
    node.boot()

    effects = node.receive(notice, sender="p2")

    assert bool(effects.actions(fx.Halt)) == halts


# --- beginning a new life -------------------------------------------------------------------------


def test_P62_notice_of_a_lost_store_makes_the_node_sync_again_once() -> None:
    """The lost store may have known records and API keys that this one lacks, so workers must not
    reject unknown keys yet. The new life is not behind the notice, so a repetition does nothing."""
    node = ready_node("p1")

    first = node.receive(NOTICE_OF_A_LOST_STORE, sender="p2")
    repeated = node.receive(NOTICE_OF_A_LOST_STORE, sender="p2")

    assert first.recipients(ms.SyncRequest) == ["p2", "p3", "p4", "p5"]
    assert not first.action(fx.Keys).complete
    assert repeated.is_empty


def test_P62_each_notice_of_a_lost_store_starts_a_higher_life_with_a_new_store_id() -> None:
    """Peers accept a store that starts from nothing only if its life is above the one they know."""
    node = ready_node("p1")
    store_ids = {"s1"}

    for life in (3, 5):
        node.receive(evolve(NOTICE_OF_A_LOST_STORE, life=life), sender="p2")

        heartbeat = node.step(ip.PeerConnected, "p2").sent_one(ms.Heartbeat)
        assert (heartbeat.life, heartbeat.trail) == (life + 1, ())
        assert heartbeat.syncing
        assert not heartbeat.whole
        assert heartbeat.store not in store_ids
        store_ids.add(heartbeat.store)


def test_P62_new_life_requests_lost_promises_from_members_that_have_reported_before() -> None:
    """The store that was lost may have promised more after p2's report."""
    node = ScriptedNode("p1", *member_rows(record()), rows.Forgotten(DATABASE))
    node.boot()
    node.receive(report_of_highest_promise(9), sender="p2")

    effects = node.receive(NOTICE_OF_A_LOST_STORE, sender="p2")

    assert effects.recipients(ms.LostPromisesRequest) == ["p2", "p3"]


def test_P62_new_life_ignores_the_end_of_a_sync_that_began_before_it() -> None:
    """Peers send their promises of database names only to a node that may have lost its own, which
    the old request did not say. p2 is down at the notice, so no new request replaces that one."""
    node = ScriptedNode("p1")
    node.boot()
    request = node.receive_heartbeat("p2").sent_one(ms.SyncRequest)
    node.peer_goes_down("p2")
    node.receive(NOTICE_OF_A_LOST_STORE, sender="p3")

    node.receive(ms.SyncDone(request.number, pages=0, whole=True), sender="p2")

    assert not node.state.synced


def test_P62_new_life_counts_a_peer_again_that_has_said_it_is_still_joining() -> None:
    """A joining peer is left out of the majority that a sync needs, but p3's response was for the
    earlier life. So p1 needs three of its four peers, and not two of three."""
    node = ScriptedNode("p1")
    node.boot()
    node.sync_with("p3", whole=False)
    node.receive(NOTICE_OF_A_LOST_STORE, sender="p2")

    node.sync_with("p4")
    node.sync_with("p5")
    assert node.state.syncing

    node.sync_with("p2")
    assert not node.state.syncing


def test_P62_new_life_ends_the_nodes_request_for_an_epoch() -> None:
    """The request rests on the node's own promise, which the lost store may have superseded."""
    node = hibernating_member("p1")
    node.receive(ms.DropRequest(DATABASE, until=node.now + limits.DROP_FRESH), sender="p4")
    assert node.replica.epochs.round is not None

    node.receive(NOTICE_OF_A_LOST_STORE, sender="p2")

    assert node.replica.epochs.round is None


def test_P62_new_life_ends_the_drop_that_the_node_coordinates() -> None:
    """The drop rests on an epoch that the node may no longer hold."""
    node = hibernating_member("p1")
    node.receive(ms.DropRequest(DATABASE, until=node.now + limits.DROP_FRESH), sender="p4")
    status = ms.ReplicaStatus(DATABASE, EPOCH + 1, "hibernating")
    node.receive(ms.PromiseResponse(DATABASE, EPOCH + 1, granted=True, status=status), sender="p2")
    assert node.replica.drop.round is not None

    node.receive(NOTICE_OF_A_LOST_STORE, sender="p2")

    assert node.replica.drop.round is None


def test_P62_new_life_ends_the_sleep_that_the_node_coordinates() -> None:
    """The sleep rests on an epoch that the node may no longer hold. Its deadline and the members'
    reports of idleness must not count for the next sleep."""
    node = idle_member("p1")
    node.peer_goes_down("p3")
    node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p2")
    status = ms.ReplicaStatus(DATABASE, SLEEP_EPOCH, "idle")
    node.receive(
        ms.PromiseResponse(DATABASE, SLEEP_EPOCH, granted=True, status=status), sender="p2"
    )
    node.receive(ms.SleepVote(DATABASE, SLEEP_EPOCH, granted=True), sender="p2")
    node.worker_acks_gate()
    node.probe_returns()  # p1 votes.
    assert node.probe_returns().sent(ms.SleepCommit)  # p1's strong read has succeeded.

    node.receive(NOTICE_OF_A_LOST_STORE, sender="p2")

    assert node.replica.sleep.round is None
    assert not node.replica.sleep.idle
    assert node.time_until("stops") is None


def test_P62_new_life_ends_the_change_of_members_that_the_node_runs() -> None:
    """A change needs an epoch, and the node may not even promise one to itself now."""
    node = serving_member("p1")
    node.receive(ms.JoinRequest(DATABASE, "token", member("p3")), sender="p3")
    assert node.replica.membership.change is not None

    node.receive(NOTICE_OF_A_LOST_STORE, sender="p2")

    assert node.replica.membership.change is None


@pytest.mark.parametrize(
    ("syncing_peers", "timer"),
    [((), "offers"), (("p2", "p3", "p4", "p5"), "retry")],
    ids=["it waits for offers", "it waits to retry"],
)
def test_P62_new_life_ends_the_creation_that_the_node_coordinates(
    syncing_peers: tuple[str, ...], timer: str
) -> None:
    """The creation rests on the node's own promise of the name, which no longer counts."""
    node = ready_node("p1")
    attempt = node.client_requests("new").sent_one(ms.CreateRequest).attempt
    for peer in syncing_peers:
        node.receive(ms.CreateResponse(attempt, "myapp", "new", 3, "unsure"), sender=peer)
    assert node.time_until(timer) is not None

    node.receive(NOTICE_OF_A_LOST_STORE, sender="p2")

    assert not node.state.creations
    assert node.time_until(timer) is None
    assert node.time_until("creation") is None


# --- while the promises are lost ------------------------------------------------------------------


@pytest.mark.parametrize(
    "message",
    [
        REQUEST_FOR_EPOCH_9,
        ms.PrepareDrop(DATABASE, epoch=9),
        ms.StoreMembers(record(epoch=9, stamp=Stamp(1, 9, 0))),
    ],
    ids=["promise", "prepare a drop", "store a member list"],
)
def test_P6_P62_member_with_lost_promises_ignores_requests_for_that_database_only(
    message: ms.Message,
) -> None:
    """The member may have promised a higher epoch, and have forgotten that."""
    stored = (*member_rows(record()), *member_rows(OTHER_RECORD))
    forgot_this_database = ready_node("p1", *stored, rows.Forgotten(DATABASE))
    forgot_another_database = ready_node("p1", *stored, rows.Forgotten(OTHER_DATABASE))

    assert forgot_this_database.receive(message, sender="p2").is_empty
    assert forgot_another_database.receive(message, sender="p2").messages


def test_P54_member_that_lost_promises_and_replica_abstains_as_absent() -> None:
    """It can neither grant nor reject the epoch, and the others must not wait for it."""
    incomplete_copy = rows.Joining(DATABASE, join=4)
    node = ready_node("p1", *member_rows(record()), rows.Forgotten(DATABASE), incomplete_copy)

    effects = node.receive(REQUEST_FOR_EPOCH_9, sender="p2")

    response = effects.sent_one(ms.PromiseResponse)
    assert (response.granted, response.abstains, response.status.state) == (False, True, "absent")


def test_P62_lost_promises_are_requested_in_batches_after_a_restart_and_repeatedly(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A request has to fit into one message, and messages may be lost."""
    monkeypatch.setattr(limits, "LOST_PROMISES_BATCH", 2)
    databases = ("s2-1-00", "s2-2-00", "s2-3-00")
    stored: list[Any] = []
    for incarnation, name in zip(databases, ("first", "second", "third"), strict=True):
        stored += member_rows(record(incarnation=incarnation, name=name, members=("p1", "p2")))
    node = ready_node("p1", *stored)
    node.receive(NOTICE_OF_A_LOST_STORE, sender="p2")

    at_boot = node.boot()
    node.advance(limits.SYNC_TIMEOUT - 1)
    at_the_timeout = node.advance(1)

    batches = [ms.LostPromisesRequest(databases[:2]), ms.LostPromisesRequest(databases[2:])]
    assert at_boot.sent(ms.LostPromisesRequest) == batches
    assert at_the_timeout.sent(ms.LostPromisesRequest) == batches


def test_P62_mark_of_lost_promises_is_deleted_if_the_replica_is_gone() -> None:
    """A node without a replica promises nothing, and knows no members that could report to it."""
    node = ScriptedNode("p1", rows.Forgotten(DATABASE))

    effects = node.boot()

    assert effects.deleted_keys == [f"forgotten/{DATABASE}"]


def test_P62_member_reports_only_the_promises_that_it_remembers() -> None:
    """A report on a database whose promises p1 has lost itself could be too low. A candidate such
    as p2 gets a report like any member."""
    remembered = record(members=("p1", "p3"), candidates=("p2",))
    stored = (*member_rows(remembered), *member_rows(OTHER_RECORD), rows.Forgotten(OTHER_DATABASE))
    node = ScriptedNode("p1", *stored)
    node.boot()

    request = ms.LostPromisesRequest(("s9-1-00", OTHER_DATABASE, DATABASE))
    effects = node.receive(request, sender="p2")

    expected = ms.HighestPromise(DATABASE, EPOCH, generation=1)
    assert effects.sent_one(ms.LostPromisesResponse).promises == (expected,)


def test_P62_one_request_and_one_response_cover_several_databases() -> None:
    """A node that has lost its store has to recover the promises of all its databases."""
    stored = (*member_rows(record(members=("p1", "p2"))), *member_rows(OTHER_RECORD))
    p1 = ready_node("p1", *stored, rows.Forgotten(DATABASE), rows.Forgotten(OTHER_DATABASE))
    p2 = ScriptedNode("p2", *stored)
    p2.boot()

    reported = p2.receive(ms.LostPromisesRequest((DATABASE, OTHER_DATABASE)), sender="p1")
    p1.receive(reported.sent_one(ms.LostPromisesResponse), sender="p2")

    assert not p1.state.forgotten


# --- promising again ------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("stored", "reporting", "resumes"),
    [
        pytest.param(record(members=("p1", "p2")), (), False, id="nobody reports"),
        pytest.param(record(), ("p2",), False, id="one of two others"),
        pytest.param(record(candidates=("p4",)), ("p2", "p3"), True, id="all but a candidate"),
        pytest.param(record(candidates=("p4",)), ("p2", "p4"), False, id="a candidate instead"),
        pytest.param(record(members=NODES[:4]), ("p2", "p3"), True, id="half of four members"),
        pytest.param(
            record(members=NODES[:4], candidates=("p5",)),
            ("p2", "p5"),
            False,
            id="a candidate is no part of the half",
        ),
        pytest.param(record(members=NODES), ("p2", "p3", "p4"), False, id="three of five members"),
        pytest.param(
            record(members=("p2", "p3"), candidates=("p1",)),
            ("p2",),
            False,
            id="half is not enough for a candidate",
        ),
    ],
)
def test_P62_promising_resumes_after_all_other_members_report_or_half_of_an_even_group(
    stored: Record, reporting: tuple[str, ...], resumes: bool
) -> None:
    """Any other member may hold a promise that p1 has lost. But two majorities of an even group
    share two members, so there one member may forget its promises."""
    node = ready_node("p1", *member_rows(stored), rows.Forgotten(DATABASE))
    for peer in reporting:
        node.receive(report_of_highest_promise(7), sender=peer)

    effects = node.receive(REQUEST_FOR_EPOCH_9, sender="p2")

    assert any(response.granted for response in effects.sent(ms.PromiseResponse)) == resumes
    assert (DATABASE not in node.state.forgotten) == resumes


@pytest.mark.parametrize(
    ("reports", "fenced"),
    [({}, 5), ({"p2": 3, "p3": 4}, 5), ({"p2": 9, "p3": 7}, 9)],
    ids=["a sole member", "the record is higher", "a report is higher"],
)
def test_P3_P62_highest_reported_or_recorded_epoch_is_fenced_when_the_sync_ends(
    reports: dict[str, int], fenced: int
) -> None:
    """The node promises that epoch to nobody, so that each new promise is above all that it may
    have given before."""
    members = ("p1", *reports)
    stored = record(epoch=5, members=members, preference=Preference(replicas=len(members)))
    old_promise = rows.EpochPromise(DATABASE, 2, holder="")
    node = ScriptedNode("p1", *member_rows(stored), old_promise, rows.Forgotten(DATABASE))
    node.boot()
    for peer, epoch in reports.items():
        node.receive(report_of_highest_promise(epoch), sender=peer)
    assert node.replica.epochs.promise == old_promise

    for peer in node.peers:
        node.sync_with(peer)

    assert node.replica.epochs.promise == rows.EpochPromise(DATABASE, fenced, holder="")


def test_P62_node_that_finds_itself_in_an_unknown_record_requests_its_lost_promises() -> None:
    """The record names p1 as a member, but its store has no replica. So it has lost a store, and
    whatever it has promised with it."""
    node = ready_node("p1")

    node.receive(ms.RecordUpdate(record(phase="active")), sender="p2")
    effects = node.advance(0)

    assert effects.recipients(ms.LostPromisesRequest) == ["p2", "p3"]


def test_P62_member_with_an_empty_store_promises_again_once_it_has_rejoined() -> None:
    """It has rejoined under a newer member list, and rejects requests with an older one. So its
    lost promises no longer matter, although nobody has reported them."""
    node = ready_node("p1")
    node.receive(ms.RecordUpdate(record(phase="active")), sender="p2")
    node.rqlited_exits("data_missing")
    join_request = node.advance(limits.SECOND).sent_one(ms.JoinRequest)
    members = (member("p1", join=6), member("p2"), member("p3"))
    readmitted = record(phase="active", epoch=6).of(members)
    request = ms.PromiseRequest(DATABASE, 9, "sleep", readmitted.stamp)

    before = node.receive(request, sender="p2")
    node.receive(ms.JoinOrder(readmitted, join_request.token, index=9), sender="p2")
    after = node.receive(request, sender="p2")

    assert before.sent_one(ms.PromiseResponse).abstains
    assert after.sent_one(ms.PromiseResponse).granted
