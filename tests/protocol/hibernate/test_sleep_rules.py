"""The conditions for each step of a sleep, and for a read during the sleep (P30–P35)."""

from __future__ import annotations

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.state.rounds import SleepRound
from protocol.wire import messages as ms
from protocol.wire.records import Preference, Stamp
from tests.protocol import stories
from tests.protocol.circumstances import (
    CLOSING,
    HOUR,
    OTHER_EPOCHS,
    OUTBID,
    SYNCING,
    UNKNOWN,
    comes,
    down,
    hibernation,
    instead,
    passes,
    recorded,
)
from tests.protocol.moments import (
    Moment,
    ago,
    both,
    but,
    database,
    given,
    message_with,
    node,
    plus,
)
from tests.protocol.solo import Solo


def moment(member: str, effect: str = "", on: type = object) -> Moment:
    return Moment(stories.falls_asleep, member, effect, on)


NO_SUCH_ROUND = (*OTHER_EPOCHS, UNKNOWN, database(sleep__round=None), given(sender="p4"))
COMMITTED = database(sleep__round=but(committed=True))
NO_VOTE = hibernation("reset")


def test_P30_database_becomes_idle_when_unused_for_its_timeout() -> None:
    idle = moment("p2", "database idle")
    lately, never = database(last_used=ago(2 * SECOND)), recorded(preference=Preference(1, "", 0))
    requested = database(requested_until=ago(-SECOND))
    idle.unless(
        lately,
        never,
        given(ok=False),
        database(in_flight={1: 1}),
        both(requested, database(idle_after=HOUR)),
    )
    idle.even_if(
        both(never, requested),
    )
    assert idle.when(given(ok=False)).due("idle") == limits.PROBE_RETRY
    assert idle.when(never, requested).due("idle") == limits.PROBE_RETRY
    assert idle.when().due("idle") == stories.TIMEOUT // 4
    again = idle.when()
    again.replica.process.probe = (again.given.token, "idle")  # the next probe is under way
    assert not again.take(database(in_flight={1: 1})).first(ms.IdleUpdate).idle


def test_P54_only_an_idle_member_reports_idleness_to_the_next_coordinator() -> None:
    idle = moment("p3", "database idle")
    absent = ms.ReplicaStatus(idle.when().replica.incarnation, 0, "absent")
    record_update = comes("p1", absent)
    assert idle.when().take(record_update).recipients(ms.IdleUpdate) == ["p2"]
    for other in (
        database(state="active"),
        database(sleep__round=SleepRound(9)),
        database(absent={"p1"}),
    ):
        assert not idle.when().take(record_update, other).recipients(ms.IdleUpdate)


def test_P31_sleep_is_proposed_when_all_members_are_idle() -> None:
    seeks = moment("p1", "PromiseRequest", ms.IdleUpdate)
    seeks.unless(
        UNKNOWN,
        message_with(idle=False),
        given(sender="p4"),
        database(state="active"),
        database(sleep__round=SleepRound(9)),
        database(lost="missing"),
        database(idle=set()),
    )
    assert seeks.when(given(sender="p4")).recipients(ms.ReplicaStatus) == ["p4"]
    assert not seeks.when(database(idle=set())).emitted
    proposes = moment("p1", "SleepProposal")
    proposes.unless(*OTHER_EPOCHS, OUTBID, database(state="active"), given(sender="p4"))
    assert not proposes.when(database(state="active")).replica.epochs.promise.holder
    assert not proposes.when(database(late_answers=2)).replica.epochs.late_answers


def test_P31_member_that_cannot_sleep_votes_no_or_absent() -> None:
    closes = moment("p2", "Gate", ms.SleepProposal)
    copying = database(joining=3, lost="missing", woken_at=ago(SECOND))
    over = recorded(version=lambda trial, old: old._replace(epoch=trial.given.message.epoch))
    for why in (
        OUTBID,
        over,
        copying,
        database(state="active"),
        database(process__state="stopping"),
    ):
        vote = closes.when(why).first(ms.SleepVote)
        assert (vote.granted, vote.absent) == (False, False)
    for why in (database(woken_at=ago(HOUR)), database(process__state="none"), database(joining=0)):
        assert closes.when(copying, why).first(ms.SleepVote).absent
    assert not closes.when(database(lost="missing"), SYNCING).emitted
    assert not closes.when(database(state="active")).replica.epochs.promise.holder
    assert (closes.when().due("idle"), closes.when().due("drain")) == (None, limits.DRAIN_WINDOW)
    assert "Probe" in closes.when(node(workers=set())).emitted


def test_P30_member_votes_only_when_its_gate_is_drained() -> None:
    moment("p2", "Probe", ip.GateAck).unless(
        NO_VOTE,
        given(in_flight=1),
        given(generation=plus(-1)),
        node(workers={1, 2}),
        database(process__state="stopping"),
        database(sleep__stage="voted", sleep__epoch=2),
    )
    votes = moment("p2", "SleepVote")
    votes.unless(NO_VOTE, node(workers={1, 2}))
    assert votes.when().due("drain") == limits.VOTE_WINDOW
    for why, state in (
        (OUTBID, "active"),
        (given(ok=False), "idle"),
        (passes("drain"), "active"),
    ):
        vetoed = votes.when(why)
        assert not vetoed.first(ms.SleepVote).granted
        assert (vetoed.replica.gate.open, vetoed.replica.state) == (True, state)
        assert vetoed.due("idle")


def test_P31_leader_is_probed_once_when_there_are_enough_votes() -> None:
    queries = moment("p1", "Probe", ms.SleepVote)
    leaderless = database(sleep__round=but(votes={"p1": False, "p2": False}))
    minority = both(
        message_with(absent=True), down("p2"), database(sleep__round=but(votes={"p1": True}))
    )
    queries.unless(*NO_SUCH_ROUND, COMMITTED, message_with(granted=False), leaderless, minority)
    queries.even_if(message_with(granted=False, absent=True), both(passes("votes"), down("p3")))
    assert not queries.when().take().emitted
    assert "SleepAbort" in queries.when(passes("votes")).emitted
    assert "SleepAbort" in queries.when().take(passes("votes")).emitted


def test_P34_replica_is_read_for_the_seal_once_it_has_the_leaders_entries() -> None:
    polls = moment("p2", "Probe", ms.SealRequest)
    polls.unless(*OTHER_EPOCHS, UNKNOWN, NO_VOTE, given(sender="p3"))
    assert polls.when(NO_VOTE).recipients(ms.ReplicaStatus) == ["p1"]
    assert polls.when().due("drain") == limits.VOTE_WINDOW
    assert not polls.when(message_with(index=0)).first(fx.Probe).strong
    moment("p1", "SealRequest", ip.Probed).unless(NO_VOTE, given(ok=False), given(leader=False))
    moment("p2", "Contents").unless(NO_VOTE, given(ok=False), given(applied=plus(-1)))
    moment("p2", "SealResponse").unless(NO_VOTE)


def test_P34_sleep_is_committed_when_the_replicas_are_equal() -> None:
    commits = moment("p1", "SleepCommit", ms.SealResponse)
    commits.unless(
        *NO_SUCH_ROUND,
        COMMITTED,
        message_with(digest=b""),
        message_with(digest=b"odd"),
    )
    for why in (OUTBID, message_with(index=plus(1)), message_with(index=0)):
        assert "SleepAbort" in commits.when(why).emitted
    for why in (message_with(index=-1), passes("votes")):
        assert commits.when(why).first(ms.SleepCommit).index == -1


def test_P32_member_stops_only_for_a_sleep_that_it_voted_for() -> None:
    stops = moment("p2", "sleep committed")
    stops.unless(*OTHER_EPOCHS, UNKNOWN, NO_VOTE, OUTBID)
    for why in (
        database(lost="missing"),
        database(process__state="stopping"),
        database(state="waking"),
    ):
        assert stops.when(why).emitted - {"commit ignored"} == {"ReplicaStatus"}
    assert stops.when(NO_VOTE).recipients(ms.WakeIntent) == ["p1", "p3"]
    for index, doubted in ((0, False), (-1, True)):
        after = stops.when(
            database(replayed=True, copies_set_aside=1), message_with(index=index)
        ).replica
        assert (
            after.sleep.replayed
            == after.membership.copies_set_aside
            == doubted
            != after.sleep.compared
        )
    moment("p2", "Terminate").unless(database(state="waking"), database(process__state="ready"))


def test_P34_only_clean_stops_at_one_index_are_sealed() -> None:
    reports = moment("p2", "SleepReport")
    reports.unless(NO_VOTE, database(wake_pending=True))
    for flaw in (given(cause="crashed"), given(wal_empty=False), database(snapshot_index=-1)):
        assert not reports.when(flaw).first(ms.SleepReport).clean
    assert reports.when(given(cause="killed")).first(ms.SleepReport).clean
    assert reports.when(database(snapshot_index=0)).first(ms.SleepReport).clean
    assert reports.when(OUTBID).recipients(ms.SleepReport) == ["p3"]
    assert reports.when(database(promise=but(holder=""))).recipients(ms.SleepReport) == ["p1"]
    moment("p1", "hibernated").unless(*NO_SUCH_ROUND, OUTBID)
    seals = moment("p1", "sleep sealed")
    seals.unless(
        message_with(clean=False),
        message_with(applied=plus(1)),
        message_with(applied=plus(-1)),
        passes("stops"),
    )
    assert seals.when(message_with(epoch=plus(-1))).emitted == {"ReplicaStatus"}
    assert not seals.when(database(sleep__round=None)).emitted


def test_P35_member_confirms_its_sleep_only_if_nothing_could_have_ended_it() -> None:
    answers = Moment(stories.read_asleep, "p2", "CurrentResponse")
    assert answers.when().first(ms.CurrentResponse).asleep
    forgot = node(forgotten=lambda trial, _: {trial.replica.incarnation: {}})
    for doubt in (
        UNKNOWN,
        SYNCING,
        OUTBID,
        forgot,
        database(lost="missing"),
        database(state="waking"),
        database(process__state="stopping"),
        recorded(stamp=Stamp(1, 9, 0)),
    ):
        assert not answers.when(doubt).first(ms.CurrentResponse).asleep


def test_P35_sealed_replica_is_current_when_a_majority_confirms_this_request() -> None:
    Moment(stories.read_asleep, "p1", "CurrentRequest").unless(
        given(name="other"), recorded(seal=None)
    )
    permits = Moment(stories.read_asleep, "p1", "SealedCopy")
    permits.unless(
        UNKNOWN,
        message_with(number=plus(-1)),
        message_with(asleep=False),
        given(sender="p4"),
        node(workers=set()),
    )
    requested = Moment(stories.read_asleep, "p1", "CurrentRequest").when()
    assert (
        not permits.when(message_with(asleep=False))
        .take(given(sender="p3"))
        .first(fx.SealedCopy)
        .open
    )
    assert not requested.take().emitted, "a second client waits for the next question"
    assert "CurrentRequest" in requested.take(comes("p2", permits.when().given.message)).emitted


def test_P34_reader_counts_until_it_acknowledges_a_closing_of_the_sealed_replica() -> None:
    reads = Moment(stories.read_asleep, "p1", "SealedCopy").when(
        database(readers=but(closing=True))
    )
    generation = reads.first(fx.SealedCopy).generation
    reads.take(instead(ip.SealedAck, worker=1, generation=generation, in_flight=0))
    assert reads.replica.gate.readers.workers == {1}


def test_R39_first_sealed_read_schedules_the_background_wake() -> None:
    read = Moment(stories.read_asleep, "p1", "SealedCopy")
    visit, soon = instead(ip.SealedReadServed), node(config=but(wake_behind=SECOND))
    assert read.when(visit, soon).take(given(now=plus(1))).due("behind") == SECOND - 1
    for other in (node(config=but(wake_behind=0)), database(state="waking"), given(incarnation="")):
        assert read.when(visit, soon, other).due("behind") is None


def test_R4_always_awake_database_sleeps_only_on_an_operators_request() -> None:
    polls = Moment(stories.put_to_sleep, "p2", "Probe", ms.SleepRequest)
    never = recorded(preference=Preference(1, "", 0))
    polls.unless(
        UNKNOWN,
        CLOSING,
        both(never, message_with(idle=SECOND)),
        database(state="waking"),
        database(process__state="stopping"),
    )
    polls.even_if(both(never, message_with(idle=0)))


def test_P32_member_with_a_voided_vote_takes_no_part_in_the_seal() -> None:
    void = hibernation("void")
    moment("p1", "SealRequest", ip.Probed).unless(void)
    moment("p2", "Probe", ms.SealRequest).unless(void)
    for effect in ("Contents", "SealResponse", "sleep committed"):
        moment("p2", effect).unless(void)


def test_P33_member_follows_a_recorded_sleep_only_while_its_process_serves() -> None:
    record_update = comes("p1", moment("p1", "hibernated").when().first(ms.RecordUpdate))
    idle = moment("p2", "database idle")
    assert idle.when(record_update).emitted == {"Gate"}
    assert not idle.when(record_update, database(process__state="stopping")).emitted


def test_passive_requests_neither_prevent_a_sleep_nor_end_it() -> None:
    solo = Solo().awake()
    solo.hold = {fx.Gate}  # So the gate stays closing for a while.
    problems = set()
    for request in range(100, 200):
        solo.step(ip.DatabaseRequest, request=request, app="myapp", name="users", passive=True)
        problems.add((solo.db.state, solo.answers[request].problem))
        while solo.held:
            solo.ack(solo.release(fx.Gate))
        solo.wait(SECOND // 20)
    assert (solo.db.state, solo.db.process) == ("hibernating", "none")
    assert {("active", None), ("idle", "busy"), ("hibernating", "busy")} <= problems
