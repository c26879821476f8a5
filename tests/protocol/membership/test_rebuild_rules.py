"""The conditions under which a member without data is readmitted (P51–P54)."""

from __future__ import annotations

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.wire import messages as ms
from protocol.wire.records import Stamp
from tests.protocol import stories
from tests.protocol.circumstances import (
    ADMITS,
    CLOSING,
    DECOMMISSIONING,
    HOUR,
    NO_CHANGE,
    OTHER_EPOCHS,
    OUTBID,
    REPLACES,
    SEEKS_EPOCH,
    SYNCING,
    UNKNOWN,
    UNSTEADY,
    down,
    exits,
    instead,
    member,
    passes,
    reachable,
    recorded,
    voteless,
    without,
)
from tests.protocol.moments import (
    Moment,
    ago,
    both,
    but,
    database,
    given,
    message_with,
    plus,
)


def test_P54_node_adopts_an_awake_database_that_lists_it_as_a_member() -> None:
    adopts = Moment(stories.replaced, "p4", "new member")
    asleep = message_with(record=but(phase="hibernating"))
    adopts.unless(
        SYNCING, DECOMMISSIONING, asleep, message_with(record=but(members=lambda _, old: old[:3]))
    )
    assert adopts.when(asleep).state.unreplicated
    assert not adopts.when().state.unreplicated
    assert adopts.when().replica.membership.lost == "missing"


def test_P54_join_requests_back_off_exponentially() -> None:
    trial = Moment(stories.rebuilt, "p3", "JoinRequest").when(database(requests=7))
    for pause in (0.5, 1, 2, 4, 8, 10, 10):
        assert trial.recipients(ms.JoinRequest) == ["p1", "p2"]
        assert trial.due("rebuild") == pause * SECOND
        trial.take(passes("rebuild"))


def test_P38_member_pauses_join_requests_after_a_second_replica_was_set_aside() -> None:
    queries = Moment(stories.rebuilt, "p3", "JoinRequest")
    queries.unless(
        database(copies_set_aside=2, set_aside_at=ago(limits.SET_ASIDE_PAUSE - 1)),
    )
    queries.even_if(
        database(copies_set_aside=1, set_aside_at=ago(SECOND)),
        database(copies_set_aside=2, set_aside_at=ago(2 * HOUR)),
    )


def test_damaged_replica_is_started_again_after_three_join_requests() -> None:
    trial = Moment(stories.rebuilt, "p3", "JoinRequest").when(database(lost="damaged"))
    assert ["Start" in trial.take(passes("rebuild")).emitted for _ in range(3)] == [
        False,
        False,
        True,
    ]
    assert not trial.replica.membership.lost
    assert "JoinRequest" not in trial.emitted


def test_replica_with_damaged_pages_is_rebuilt_at_once() -> None:
    starts = Moment(stories.woken, "p2", on=ip.ProcessReady)
    assert starts.when(exits("data_damaged")).replica.membership.lost == "damaged"
    assert not starts.when(exits()).replica.membership.lost


def test_replica_counts_as_damaged_after_five_crashed_starts() -> None:
    starts = Moment(stories.woken, "p2", on=ip.ProcessReady)
    fifth = both(exits(), database(failures=limits.DAMAGED - 1))
    after = starts.when(fifth).replica
    assert (after.membership.lost, after.process.failures) == ("damaged", 1)
    for other in (
        database(failures=plus(-1)),
        exits("killed"),
        database(process__state="ready"),
        without("p3"),
    ):
        assert not starts.when(fifth, other).replica.membership.lost


def test_P54_member_with_a_full_disk_becomes_unhealthy_only_if_others_can_serve() -> None:
    starts = Moment(stories.woken, "p2", on=ip.ProcessReady)
    assert starts.when(exits("disk"), without("p3")).replica.membership.lost == "unhealthy"
    assert not starts.when(exits("disk"), without("p3"), without("p1")).replica.membership.lost


def test_P52_join_request_is_handled_only_by_a_steady_member_with_no_other_change() -> None:
    polls = Moment(stories.rebuilt, "p1", "Probe", ms.JoinRequest)
    polls.unless(
        *UNSTEADY,
        SYNCING,
        UNKNOWN,
        SEEKS_EPOCH,
        REPLACES,
        ADMITS,
        without("p3"),
        given(sender="p2"),
        recorded(phase="hibernating"),
    )
    assert not polls.when().take().emitted, "the same request begins nothing twice"


def test_R44_overdue_joiner_is_admitted_only_if_no_other_node_has_room() -> None:
    polls = Moment(stories.rebuilt, "p1", "Probe", ms.JoinRequest)
    no_room = database(membership=but(offers=but(until=ago(-SECOND))))
    polls.unless(voteless("p3", HOUR))
    polls.even_if(both(voteless("p3", HOUR), no_room))


def test_P51_only_the_leader_requests_an_epoch_for_a_join() -> None:
    seeks = Moment(stories.rebuilt, "p1", "PromiseRequest", ip.Probed)
    seeks.unless(
        *UNSTEADY,
        NO_CHANGE,
        given(token=plus(1)),
        database(membership__stage="joining"),
    )
    for hindrance in (given(ok=False), given(leader=False), SEEKS_EPOCH, CLOSING):
        assert seeks.when(hindrance).replica.membership.change is None


def test_P51_join_removes_the_former_voter_together_with_stray_voters() -> None:
    removes = Moment(stories.rebuilt, "p1", "RemoveVoters")
    removes.unless(
        *UNSTEADY,
        *OTHER_EPOCHS,
        OUTBID,
        NO_CHANGE,
        without("p3"),
        down("p2"),
        message_with(status=but(ready=False)),
        message_with(granted=False),
    )
    for hindrance in (CLOSING, down("p2")):
        assert removes.when(hindrance).replica.membership.change is None
    order = removes.when(database(voters=lambda _, old: (*old, "p9.late"))).first(fx.RemoveVoters)
    assert [node_id[:2] for node_id in order.node_ids] == ["p3", "p9"]


def test_P53_new_member_list_is_stored_once_and_only_after_the_voter_removal() -> None:
    stores = Moment(stories.rebuilt, "p1", "StoreMembers")
    stores.unless(given(epoch=plus(1)), given(epoch=plus(-1)), NO_CHANGE)
    assert not stores.when().take().emitted
    for failure in (given(ok=False), OUTBID):
        failed = stores.when(failure)
        assert failed.emitted == {"member not admitted"}
        assert failed.replica.membership.change is None


def test_P6_join_order_needs_a_majority_of_the_other_members() -> None:
    orders = Moment(stories.rebuilt, "p1", "JoinOrder")
    orders.unless(
        *OTHER_EPOCHS,
        UNKNOWN,
        message_with(stored=False),
        given(sender="p3"),
        given(sender="p4"),
        NO_CHANGE,
        database(membership__stage="removing", change=but(record=None)),
        database(change=but(stored=set())),
    )
    done = orders.when()
    assert done.emitted >= {"RecordUpdate", "member readmitted"}
    assert done.due("change") == limits.JOIN_LEASE
    assert (
        done.first(ms.JoinOrder).index
        == Moment(stories.rebuilt, "p1", on=ip.VotersRemoved).when().given.applied
    )
    assert not done.take().emitted


def test_P52_leader_answers_only_the_current_joiner_while_its_order_is_valid() -> None:
    orders = Moment(stories.rebuilt, "p1", "JoinOrder")
    again = given(
        sender="p3",
        message=Moment(stories.rebuilt, "p3", "JoinRequest").when().first(ms.JoinRequest),
    )
    assert orders.when().take(again).emitted == {"JoinOrder"}
    stamp = orders.when().first(ms.JoinOrder).record.member("p3").join
    for token in ("", "~"):
        assert orders.when().take(again, message_with(token=token, stamp=stamp)).emitted == {
            "Probe"
        }
        earlier = message_with(token=token, stamp=stamp - 1)
        assert orders.when().take(again, earlier).emitted == {"ReplicaStatus"}
    other = both(given(sender="p2"), message_with(token="other", offer=but(peer="p2")))
    assert not orders.when().take(again, other).emitted


def test_P52_join_lease_ends_as_soon_as_the_joiner_has_its_copy() -> None:
    orders = Moment(stories.rebuilt, "p1", "JoinOrder")
    status = Moment(stories.rebuilt, "p3", "copy complete").when().first(ms.ReplicaStatus)
    record_update = given(sender="p3", message=status)
    assert orders.when().take(record_update).replica.membership.change is None
    storing = database(membership__stage="storing", change=but(order=None))
    for other in (given(sender="p2"), message_with(promised=1), storing):
        assert orders.when().take(record_update, other).replica.membership.change is not None


def test_P53_member_obeys_only_the_join_order_that_it_is_waiting_for() -> None:
    joins = Moment(stories.rebuilt, "p3", "copy begun")
    newer = recorded(stamp=Stamp(1, 99, 0))
    joins.unless(
        SYNCING,
        message_with(token="earlier"),
        database(process__state="none"),
        database(lost=""),
        both(newer, member("p3", join=99)),
    )
    done = joins.when(database(copied=True, promise=but(epoch=1)))
    assert done.first(fx.Start).mode == "join"
    assert (done.due("rebuild"), done.due("wake")) == (None, limits.COPY_WINDOW)
    assert not done.replica.membership.copied
    assert done.replica.epochs.promise.epoch == done.replica.record.version.epoch


def test_P54_copy_is_complete_when_it_has_applied_the_leaders_last_index() -> None:
    complete = Moment(stories.rebuilt, "p3", "copy complete")
    assert complete.when().recipients(ms.ReplicaStatus) == ["p1", "p2"]
    for ok, applied, serves in ((True, 50, True), (True, 49, False), (False, 50, False)):
        trial = complete.when(database(awaited=50)).take(passes("reprobe"))
        probe = trial.first(fx.Probe)
        trial.take(instead(ip.Probed, run=probe.run, token=probe.token, ok=ok, applied=applied))
        assert trial.replica.gate.open == serves


def test_copy_gets_more_time_only_when_it_has_applied_more_of_the_log() -> None:
    complete = Moment(stories.rebuilt, "p3", "copy complete")
    for applied, advanced in ((40, False), (41, True)):
        trial = complete.when(database(awaited=50)).take(passes("reprobe"))
        probe, process = trial.first(fx.Probe), trial.replica.process
        process.applied, process.progressed_at = 40, trial.now - limits.COPY_HOLD
        trial.take(instead(ip.Probed, run=probe.run, token=probe.token, ok=True, applied=applied))
        assert ("WakeProgress" in trial.emitted) == advanced
        assert (trial.due("wake") == limits.COPY_WINDOW) == advanced


def test_second_member_becomes_a_voter_only_after_its_copy_is_complete() -> None:
    orders = Moment(stories.grown, "p1", "JoinOrder", ip.VotersRemoved)
    orders.unless(given(ok=False))
    assert not Moment(stories.grown, "p2", "copy begun").when().first(fx.Start).votes
    ready = Moment(stories.grown, "p2", "copy ready").when()
    assert "Terminate" in ready.emitted
    assert "JoinRequest" in ready.take(exits("stopped")).take(passes("rebuild")).emitted


def test_R44_candidate_is_removed_if_the_lost_member_returns() -> None:
    back = Moment(stories.replaced, "p1", "RemoveVoters").when(reachable("p3"))
    assert back.first(ms.RecordUpdate).record.peers == ("p1", "p2", "p3")
    assert "RemoveVoters" not in back.emitted
    assert back.replica.membership.change is None
