"""The conditions under which a database gains or loses a member (R44, R9, R68)."""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.membership import join
from protocol.planner import observe
from protocol.turn import Turn
from protocol.wire import messages as ms
from tests.protocol import stories
from tests.protocol.circumstances import (
    ADMITS,
    CLOSING,
    DECOMMISSIONING,
    FULL,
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
    member,
    passes,
    reachable,
    recorded,
    voteless,
    wanted,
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
    peer,
)
from tests.protocol.replaced import REPLACE_AFTER
from tests.protocol.setups import until
from tests.protocol.steps import POLLS


def down_for(time: int) -> Change:
    return node(down_since=lambda trial, _: {"p3": trial.now - time})


def test_P50_member_is_replaced_when_a_majority_has_seen_it_down_for_long_enough() -> None:
    needed = Moment(stories.replaced, "p1", "ReplacementNeeded")
    needed.unless(
        reachable("p3"),
        down("p2"),
        down_for(REPLACE_AFTER - 1),
        node(down_since={}),
        peer("p2", reachable=frozenset({"p1", "p3"})),
        node(away=lambda trial, _: {"p3": trial.now + SECOND}),
        node(config=but(replace_after=0)),
        wanted(2),
    )
    needed.even_if(down_for(REPLACE_AFTER), both(node(down_since={}), node(retired={"p3"})))
    needed.unless(
        *UNSTEADY,
        REPLACES,
        ADMITS,
        given(ok=False),
        given(leader=False),
        database(lost="missing"),
    )


def test_P50_short_outages_do_not_add_up_to_a_replacement() -> None:
    world = stories.Recorded()
    for _ in range(3):
        world.partition("p3")
        world.after(6).cut.clear()
        world.after(3)
    assert not world.events("replacement needed")


@pytest.mark.parametrize(
    ("absent", "timeout"), [(set(), 2 * limits.JOIN_LEASE), ({"p3"}, limits.COPY_WINDOW)]
)
def test_R44_member_without_a_vote_is_replaced_only_after_its_timeout(
    absent: set[str], timeout: int
) -> None:
    needed = Moment(stories.replaced, "p1", "ReplacementNeeded")
    there = both(reachable("p3"), database(absent=absent))
    no_vote = both(there, given(voters=lambda _, old: old[:2]))
    needed.even_if(both(no_vote, voteless("p3", timeout)))
    needed.unless(no_vote, both(no_vote, voteless("p3", timeout - 1)))
    overdue = needed.when(no_vote, voteless("p3", timeout - 1))
    observe.note_progress(Turn(overdue.state, overdue.now), overdue.replica, "p3")
    assert overdue.replica.membership.partial_since == overdue.now
    noticed = needed.when(no_vote)
    assert noticed.replica.membership.partial_since == noticed.now
    assert not needed.when(there, voteless("p3", timeout)).replica.membership.partial_since


@pytest.mark.parametrize("purpose", ["idle", "rebuild", "replace"])
def test_probe_for_a_repair_also_serves_as_an_idle_check(purpose: str) -> None:
    sample = Moment(stories.falls_asleep, "p2", "database idle")
    taken = database(probe=lambda _, old: (old[0], purpose))
    sample.even_if(taken)
    busy = database(in_flight={1: 1})
    used = sample.when(taken, busy)
    assert used.replica.sleep.last_used == used.now
    for other in (CLOSING, database(state="waking")):
        assert sample.when(taken, busy, other).replica.sleep.last_used < used.now


def test_R44_replacement_offer_reports_the_nodes_free_room() -> None:
    offers = Moment(stories.replaced, "p4", "ReplacementOffer")
    offers.unless(SYNCING, UNKNOWN, member("p3", peer="p4"))
    one_slot = node(config=but(max_databases=1))
    rooms = [
        offers.when(change).first(ms.ReplacementOffer).room
        for change in (both(), one_slot, DECOMMISSIONING, FULL)
    ]
    assert rooms == [100, 1, 0, 0]


def test_R44_leader_waits_for_offers_from_all_eligible_nodes() -> None:
    seeks = Moment(stories.replaced, "p1", "PromiseRequest", ms.ReplacementOffer)
    seeks.unless(UNKNOWN, reachable("p5"), NO_CHANGE, given(sender="p2"))
    seeks.even_if(
        both(reachable("p5"), peer("p5", decommissioning=True)),
        both(reachable("p5"), peer("p5", syncing=True)),
    )
    assert seeks.when().take().due("change") == limits.REBUILD_WINDOW
    assert seeks.when().take(passes("change")).replica.membership.change is None
    back = seeks.when(reachable("p3"))
    assert (back.emitted, back.replica.membership.change) == (set(), None)


def test_replacement_pauses_without_room_until_another_node_is_live() -> None:
    seeks = Moment(stories.replaced, "p1", "PromiseRequest", ms.ReplacementOffer)
    for why, pause in (
        (message_with(room=0), limits.ROOMLESS),
        (passes("change"), limits.REPAIR_REPEAT),
    ):
        none = seeks.when(why)
        assert none.emitted == {"no replacement"}
        assert none.replica.membership.offers.until == none.now + pause
        assert not none.take(POLLS).emitted
        assert none.take(POLLS, reachable("p5")).emitted == {"Probe"}
        other = database(membership=but(offers=but(live=("p5",))))
        assert none.take(POLLS, other, down("p5")).emitted == {"Probe"}


def test_P53_member_that_lost_its_vote_is_readmitted_if_no_node_has_room() -> None:
    seeks = Moment(stories.replaced, "p1", "PromiseRequest", ms.ReplacementOffer)
    back = both(message_with(room=0), reachable("p3"), voteless("p3", HOUR))
    work = seeks.when(back).replica.membership.change
    assert work is not None
    assert (work.request.peer, work.request.join) == ("p3", 0)
    for other in (down("p3"), database(absent={"p3"})):
        assert seeks.when(back, other).replica.membership.change is None


def test_returning_member_ends_the_replacement_pause_once() -> None:
    seeks = Moment(stories.replaced, "p1", "PromiseRequest", ms.ReplacementOffer)
    back = both(reachable("p3"), voteless("p3", HOUR))
    assert seeks.when(message_with(room=0)).take(POLLS, back).emitted == {
        "Probe",
        "replacing ended",
    }
    assert seeks.when(message_with(room=0), back).take(POLLS, NO_CHANGE).emitted == {
        "replacing ended"
    }


def test_R44_node_with_the_most_room_is_nominated_as_candidate() -> None:
    names = Moment(stories.replaced, "p1", "RecordUpdate", ms.PromiseResponse)
    names.unless(*UNSTEADY, OUTBID, reachable("p3"), NO_CHANGE)
    for room, chosen in ((99, "p4"), (101, "p5")):
        more = {"p5": ms.ReplacementOffer("", "hp5", room)}
        done = names.when(database(change=but(offers=lambda _, old, more=more: old | more)))
        assert done.replica.record.peers[3:] == (chosen,)
        assert [dict(decision.fields) for decision in done.effects.decisions] == [{"peer": chosen}]
        assert done.replica.membership.change is None


def test_R44_candidate_has_until_its_timeout_to_request_a_join() -> None:
    names = Moment(stories.replaced, "p1", "candidate nominated")
    long_ago = database(membership=but(requested_at=lambda trial, _: {"p4": trial.now - HOUR}))
    assert not names.when(long_ago).take(POLLS).due("repairs")
    for failure in (long_ago, peer("p4", decommissioning=True)):
        assert names.when().take(POLLS, failure).replica.process.probe[1] == "replace"
    assert names.when().take(POLLS).replica.process.probe[1] == "idle"


def test_P52_only_a_steady_leader_with_no_other_change_removes_a_stray_voter() -> None:
    sample = Moment(stories.falls_asleep, "p1", on=ip.Probed)
    stray = given(voters=lambda _, old: (*old, "p9.late"))
    assert "PromiseRequest" in sample.when(stray).emitted
    for other in (*UNSTEADY, REPLACES, ADMITS, SEEKS_EPOCH, given(leader=False)):
        assert sample.when(stray, other).due("change") is None


def test_sleeping_database_is_repaired_only_if_that_can_help() -> None:
    begins = Moment(stories.replaced_asleep, "p1", "repair begun")
    begins.unless(
        SYNCING,
        reachable("p3"),
        both(reachable("p5"), down("p2")),
        peer("p4", decommissioning=True),
        peer("p4", syncing=True),
        down("p4"),
        database(process__state="stopping"),
        database(absent={"p1"}),
        database(absent={"p2"}),
        recorded(phase="active"),
    )
    begins.even_if(
        FULL,
        wanted(2),
        both(reachable("p3"), wanted(4)),
        both(reachable("p3"), member("p3", raft=0), peer("p4", decommissioning=True)),
    )
    assert begins.when().due("repairs") == limits.REPAIR_POLL
    assert begins.when(reachable("p3")).due("repairs") is None


def test_unsuccessful_repairs_back_off() -> None:
    begins = Moment(stories.replaced_asleep, "p1", "repair begun")

    def tried(over: int, pause: int, nodes: tuple[str, ...] = ("p1", "p2", "p4")) -> Change:
        return database(membership=but(repair=but(until=ago(over), live=nodes, pause=pause)))

    begins.unless(tried(-SECOND, HOUR))
    for before, pause in (
        (tried(SECOND, 20 * SECOND), 40 * SECOND),
        (tried(SECOND, HOUR), HOUR),
        (tried(2 * HOUR, HOUR), limits.REPAIR_REPEAT),
        (tried(-SECOND, HOUR, ("p1", "p2")), limits.REPAIR_REPEAT),
        (tried(-SECOND, HOUR, ("p1", "p5")), limits.REPAIR_REPEAT),
    ):
        done = begins.when(before).take(POLLS, node(reconfigurations={}))
        assert done.replica.membership.repair.until == done.now + pause


def test_P69_sleeping_member_reports_its_missing_replica() -> None:
    reports = Moment(stories.replaced_asleep, "p1", "repair begun")

    def lacks(trial: Trial) -> None:
        join.set_lost(Turn(trial.state, trial.now), trial.replica, "missing")

    assert reports.when(lacks).emitted >= {"ReplicaStatus"}
    assert "repair begun" not in reports.when(lacks).emitted
    for other in (
        database(copies_set_aside=2),
        database(lost="foreign"),
        database(process__state="stopping"),
    ):
        assert "ReplicaStatus" not in reports.when(lacks, other).emitted


def test_P69_node_without_a_replica_of_its_sleeping_database_reports_the_absence() -> None:
    named = Moment(stories.replaced, "p4", "new member")

    def poll(*changes: Change) -> Trial:
        asleep = message_with(record=but(phase="hibernating"))
        joined = node(records=each(members=lambda _, old: (*old[:2], evolve(old[3], raft=7))))
        return named.when(asleep).take(POLLS, joined, *changes)

    assert poll().recipients(ms.ReplicaStatus) == ["p1", "p2"]
    assert not poll().take(POLLS).emitted
    for over in (node(records=each(phase="active")), node(records={})):
        assert not poll(over).state.unreplicated


def test_database_stays_awake_for_a_missing_replica_only_if_it_can_be_copied() -> None:
    idle = Moment(stories.falls_asleep, "p2", "database idle")
    short = both(wanted(4), database(woken_at=ago(SECOND)), down("p5"))
    idle.unless(short)
    for other in (
        wanted(3),
        down("p4"),
        peer("p4", decommissioning=True),
        database(woken_at=ago(HOUR)),
        database(requested_until=ago(-SECOND)),
    ):
        idle.even_if(both(short, other))


def test_R9_shrinking_removes_a_decommissioning_member_first_and_keeps_the_order() -> None:
    seeks = Moment(stories.shrunk, "p1", "PromiseRequest")
    for why, left in (
        (both(), "p1 p2 p3 p4"),
        (peer("p2", decommissioning=True), "p1 p5 p3 p4"),
        (both(DECOMMISSIONING, peer("p3", decommissioning=True), wanted(3)), "p1 p2 p5 p4"),
        (down("p2"), "p1 p5 p3 p4"),
        (database(absent={"p2"}), "p1 p5 p3 p4"),
        (given(voters=lambda _, old: (*old[:3], old[4])), "p1 p2 p3 p5"),
    ):
        assert " ".join(seeks.when(why).replica.epochs.round.left.peers) == left
    # A member that could serve does not leave while those that stay are incomplete, or no quorum.
    leaving = peer("p5", decommissioning=True)
    seeks.unless(
        wanted(5),
        both(leaving, database(absent={"p2"})),
        both(leaving, given(voters=lambda _, old: (*old[:3], old[4]))),
        both(leaving, down("p2"), down("p3")),
    )
    seeks.even_if(leaving, both(leaving, down("p2")))


def test_shrinking_does_not_wait_for_the_leaving_member_to_be_a_voter() -> None:
    Moment(stories.shrunk, "p1", "PromiseRequest").even_if(given(voters=lambda _, old: old[:4]))


def test_P53_P6_member_leaves_after_its_voter_is_removed_and_a_majority_stored_the_list() -> None:
    dead = Moment(stories.shrunk, "p1", "RemoveVoters").when(without("p5"))
    assert (dead.emitted, dead.replica.membership.change) == ({"replacing ended"}, None)
    stores = Moment(stories.shrunk, "p1", "StoreMembers")
    for failure in (given(ok=False), OUTBID, NO_CHANGE):
        failed = stores.when(failure)
        assert (failed.emitted, failed.replica.membership.change) == (set(), None)
    left = Moment(stories.shrunk, "p1", "RecordUpdate", ms.MembersStored)
    left.unless(
        *OTHER_EPOCHS,
        UNKNOWN,
        message_with(stored=False),
        given(sender="p2"),
        given(sender="p5"),
        database(membership__stage="removing", change=but(record=None)),
    )
    assert left.when().replica.membership.change is None


def test_R44_restarted_candidate_remembers_that_it_has_no_data() -> None:
    world = stories.Recorded()
    world.crash("p3")
    until(world, "new member")
    (candidate,) = world.events("new member")
    world.crash(candidate)
    world.boot(candidate)
    assert [replica.membership.lost for replica in world.state(candidate).replicas.values()] == [
        "missing"
    ]
