"""The conditions on what nodes know about each other and about their own promises (P6, P62,
R68)."""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.cluster import known_nodes
from protocol.limits import SECOND
from protocol.turn import Turn
from protocol.wire import messages as ms
from protocol.wire.messages import AwayNode, KnownNode
from protocol.wire.records import Member, Stamp
from protocol.wire.rows import ProcessMark
from tests.protocol import stories
from tests.protocol.circumstances import (
    DECOMMISSIONING,
    HOUR,
    SYNCING,
    comes,
    member,
    passes,
    reachable,
    recorded,
    without,
)
from tests.protocol.moments import (
    Change,
    Moment,
    Trial,
    ago,
    both,
    but,
    database,
    each,
    given,
    message_with,
    node,
)


@pytest.mark.slow
def test_rollback_cancels_the_timer_of_every_round() -> None:
    echo = comes("p4", ms.RollbackNotice("", 2, "", 0))
    for story, who, effect, timer in (
        (stories.rebuilt, "p1", "StoreMembers", "change"),
        (stories.shrunk, "p1", "StoreMembers", "change"),
        (stories.dropped, "p1", "PromiseRequest", "promise"),
        (stories.falls_asleep, "p1", "SleepProposal", "votes"),
    ):
        trial = Moment(story, who, effect).when()
        assert trial.due(timer)
        assert trial.take(echo).due(timer) is None
        assert not trial.replica.epochs.promise.holder
        assert not trial.state.synced


def test_P62_member_reports_only_promises_that_it_knows_and_only_to_members() -> None:
    reports = Moment(stories.new_life, "p1", "LostPromisesResponse")
    forgot = node(forgotten=lambda trial, _: {trial.replica.incarnation: {}})
    reports.unless(forgot, given(sender="p4"), node(replicas={}))
    for higher in (
        database(promise=but(epoch=9)),
        recorded(version=lambda _, old: old._replace(epoch=9)),
    ):
        assert reports.when(higher).first(ms.LostPromisesResponse).promises[0][1] == 9


def test_P62_recovered_promise_is_the_highest_that_the_other_members_report() -> None:
    queries = Moment(stories.new_life, "p2", "LostPromisesRequest")

    def reported(epochs: dict[str, int], *changes: Change) -> Trial:
        known = node(forgotten=lambda _, old: dict.fromkeys(old, epochs), syncing=False)
        return queries.when().take(passes("recall"), known, *changes)

    everybody = {"p1": 7, "p3": 9}
    assert reported(everybody).replica.epochs.promise.epoch == 9
    assert reported({"p1": 7}).recipients(ms.LostPromisesRequest) == ["p3"]
    lost = database(lost="missing")
    for other in (
        SYNCING,
        without("p2"),
        both(lost, member("p2", raft=0)),
        both(lost, database(joining=4)),
    ):
        assert reported(everybody, other).state.forgotten
    assert not reported(everybody, lost).state.forgotten
    four = recorded(members=lambda _, old: (*old, Member("p4", "hp4", 7001)))
    assert not reported(everybody, four).state.forgotten
    assert reported({"p1": 7}, four).state.forgotten


def test_P6_member_stores_a_member_list_unless_it_has_a_newer_promise_or_list() -> None:
    stores = Moment(stories.rebuilt, "p2", "MembersStored")
    assert stores.when(SYNCING).emitted == {"ReplicaStatus"}
    assert stores.when(database(promise=but(epoch=1, holder=""))).first(ms.MembersStored).stored
    for why in (
        database(promise=but(epoch=99)),
        given(sender="p3"),
        given(sender="p4"),
        database(promise=but(holder="p3")),
        recorded(stamp=Stamp(1, 99, 0)),
    ):
        assert not stores.when(why).first(ms.MembersStored).stored


def test_P1_leader_retries_once_after_losing_an_epoch() -> None:
    answered = Moment(stories.replaced, "p1", "candidate nominated")
    refused = message_with(granted=False, status=but(promised=20))
    assert not answered.when(refused, reachable("p3")).emitted
    trial = answered.when(refused)
    assert trial.first(ms.PromiseRequest).epoch == 21
    assert trial.take(message_with(epoch=21)).emitted == {"epoch lost"}
    assert trial.replica.membership.change is None


def test_R68_node_accepts_a_relayed_absence_of_a_peer_that_it_has_never_seen() -> None:
    beat = Moment(stories.falls_asleep, "p2", on=ms.Heartbeat)
    notified = message_with(awaited=(AwayNode("p5", SECOND), AwayNode("p9", SECOND)))
    unreachable = node(peers=lambda _, old: {name: old[name] for name in old if name != "p5"})
    assert not beat.when(notified).state.away
    trial = beat.when(notified, unreachable)
    assert trial.take(passes("heartbeat")).first(ms.Heartbeat).awaited == (AwayNode("p5", SECOND),)
    assert not trial.take(passes("heartbeat"), node(away={"p5": 1})).first(ms.Heartbeat).awaited
    assert not beat.when(message_with(away=SECOND)).take(message_with(away=0)).state.away


def test_R68_decommission_is_announced_at_once_and_reports_the_database_count() -> None:
    is_decommissioning = Moment(stories.leader_drained, "p1", "decommission started")
    is_decommissioning.unless(DECOMMISSIONING, given(begin=False))
    assert is_decommissioning.when().due("heartbeat") == 0
    assert "is a member of 1 database;" in is_decommissioning.when().first(fx.Answer).detail
    assert (
        "0 databases, and keeps them"
        in is_decommissioning.when(given(peer="p4", begin=False)).first(fx.Answer).detail
    )


def test_P21_differing_digest_leaf_is_sent_even_if_empty() -> None:
    """An empty page tells the requester which of its records the responder lacks."""
    knows = Moment(stories.new_life, "p1", on=ms.SyncRequest)
    nothing = node(records={}, in_leaf={}, leaves={})
    assert knows.when(nothing).first(ms.SyncPage).entries == ()


def test_P21_node_sends_the_wanted_records_and_requests_the_missing_ones() -> None:
    knows = Moment(stories.new_life, "p1", on=ms.SyncRequest)
    record = knows.when().replica.record
    new, dead = "aaaa-1-00", "bbbb-1-00"
    offer = ms.SyncWant(
        1, 1, want=(record.incarnation,), have=(new, dead, record.incarnation), dropped=()
    )
    trial = knows.when(comes("p2", ms.Dropped(dead))).take(comes("p2", offer))
    assert trial.first(ms.SyncRecords) == ms.SyncRecords(1, 1, (record,), (new,), (dead,))


def test_P62_lost_promises_are_accepted_only_from_members_and_only_if_requested() -> None:
    receives = Moment(stories.new_life, "p2", on=ms.LostPromisesResponse)
    assert any(receives.when().state.forgotten.values())
    for other in (given(sender="p4"), node(forgotten={}), node(replicas={})):
        assert not any(receives.when(other).state.forgotten.values())


def test_P61_joining_peer_may_have_voted_if_an_earlier_store_of_it_is_known() -> None:
    trial = Moment(stories.new_life, "p2", "store lost").when()
    for store, voted in ((trial.state.nodes["p3"].store, False), ("another", True), ("", True)):
        trial.state.unjoined["p3"] = store
        assert ("p3" in known_nodes.may_have_voted(Turn(trial.state, trial.now))) == voted


def test_P61_joining_node_syncs_with_the_nodes_that_an_exchange_names() -> None:
    done = Moment(stories.new_life, "p2", on=ms.SyncDone)
    named = message_with(known=(KnownNode("p9", "", 0, True),))
    assert "p9" in done.when(named).recipients(ms.SyncRequest)
    for other in (node(whole=True), node(syncing=False)):
        assert not done.when(named, other).recipients(ms.SyncRequest)


def test_P62_process_older_than_the_stored_trail_is_not_taken_for_a_rollback() -> None:
    back = Moment(stories.new_life, "p2", "store lost")
    old = message_with(store="", life=1, process="long ago")
    trail = tuple(ProcessMark(str(number), 0) for number in range(limits.TRAIL))
    back.unless(both(old, node(trail=trail)))
    back.even_if(
        both(old, node(trail=trail[1:])), both(old, node(trail=trail), message_with(promised=99))
    )


def test_P63_twin_sends_a_last_heartbeat_before_it_halts() -> None:
    trial = Moment(stories.falls_asleep, "p2", on=ms.Heartbeat).when(
        comes("p1", ms.Twin("p2", "other", ""))
    )
    assert trial.emitted == {"Heartbeat"}
    assert not trial.take().emitted
    assert trial.take(message_with(twin=trial.state.process)).emitted >= {"Heartbeat", "Halt"}


def test_syncing_node_removes_no_orphaned_data() -> None:
    for syncing in (True, False):
        trial = Moment(stories.dropped, "p4", on=ms.Dropped).when()
        trial.given = ip.DataFound(trial.now, (("myapp_users", trial.given.message.incarnation),))
        trial.take().take(node(syncing=syncing, orphans=each(since=ago(HOUR))))
        assert ("RemoveReplica" in trial.emitted) != syncing
