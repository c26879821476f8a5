"""Each condition on the way into a sleep, and of a read during it (P30–P35)."""

from __future__ import annotations

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.state.rounds import SleepRound
from protocol.wire import messages as ms
from protocol.wire.records import Preference, Stamp
from tests.protocol.rules import stories
from tests.protocol.rules.circumstances import (
    CLOSING,
    HOUR,
    LISTENS,
    OTHER_EPOCHS,
    OUTBID,
    UNKNOWN,
    comes,
    hibernation,
    instead,
    passes,
    recorded,
    silent,
)
from tests.protocol.rules.moments import (
    Moment,
    ago,
    both,
    but,
    database,
    given,
    node,
    plus,
    said,
)


def moment(member: str, deed: str = "", on: type = object) -> Moment:
    return Moment(stories.falls_asleep, member, deed, on)


NO_SUCH_ROUND = (*OTHER_EPOCHS, UNKNOWN, database(sleep__round=None), given(sender="p4"))
COMMITTED = database(sleep__round=but(committed=True))
NO_VOTE = hibernation("reset")


def test_P30_a_database_is_idle_when_nobody_has_used_it_for_its_time() -> None:
    idle = moment("p2", "database idle")
    lately, never = database(last_used=ago(2 * SECOND)), recorded(preference=Preference(1, "", 0))
    wished = database(requested_until=ago(-SECOND))
    idle.unless(
        lately,
        never,
        given(ok=False),
        given(counter=9),
        database(in_flight={1: 1}),
        both(lately, node(late_at=ago(HOUR))),
        both(wished, database(idle_after=HOUR)),
    )
    idle.even_if(
        both(lately, node(late_at=ago(SECOND))),
        both(never, wished),
        both(given(counter=9), database(used_since_sample=True)),
    )
    assert idle.when(given(ok=False)).due("idle") == limits.PROBE_RETRY
    assert idle.when(never, wished).due("idle") == limits.PROBE_RETRY
    assert idle.when().due("idle") == stories.TIMEOUT // 4
    assert not idle.when().take(given(counter=9)).first(ms.IdleUpdate).idle


def test_P54_only_an_idle_member_tells_the_next_coordinator_so() -> None:
    idle = moment("p3", "database idle")
    absent = ms.ReplicaStatus(idle.when().replica.incarnation, 0, "absent")
    news = comes("p1", absent)
    assert idle.when().take(news).told(ms.IdleUpdate) == ["p2"]
    for other in (
        database(state="active"),
        database(sleep__round=SleepRound(9)),
        database(absent={"p1"}),
    ):
        assert not idle.when().take(news, other).told(ms.IdleUpdate)


def test_P31_a_sleep_is_proposed_when_all_are_idle() -> None:
    seeks = moment("p1", "PromiseRequest", ms.IdleUpdate)
    seeks.unless(
        UNKNOWN,
        said(idle=False),
        given(sender="p4"),
        database(state="active"),
        database(sleep__round=SleepRound(9)),
        database(lost="missing"),
        database(idle=set()),
    )
    assert seeks.when(given(sender="p4")).told(ms.ReplicaStatus) == ["p4"]
    assert not seeks.when(database(idle=set())).deeds
    proposes = moment("p1", "SleepProposal")
    proposes.unless(*OTHER_EPOCHS, OUTBID, database(state="active"), given(sender="p4"))
    assert not proposes.when(database(state="active")).replica.epochs.promise.holder
    assert not proposes.when(database(late_answers=2)).replica.epochs.late_answers


def test_P31_a_member_that_cannot_sleep_says_so() -> None:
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
    assert not closes.when(database(lost="missing"), LISTENS).deeds
    assert not closes.when(database(state="active")).replica.epochs.promise.holder
    assert (closes.when().due("idle"), closes.when().due("drain")) == (None, limits.DRAIN_WINDOW)
    assert "Probe" in closes.when(node(workers=set())).deeds


def test_P30_a_member_votes_behind_a_door_that_is_drained() -> None:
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
        (given(counter=9), "active"),
        (passes("drain"), "active"),
    ):
        vetoed = votes.when(why)
        assert not vetoed.first(ms.SleepVote).granted
        assert (vetoed.replica.gate.open, vetoed.replica.state) == (True, state)
        assert vetoed.due("idle")
    assert votes.when(given(counter=9)).replica.sleep.counter == 9


def test_P31_the_leader_is_asked_once_when_the_votes_are_enough() -> None:
    asks = moment("p1", "Probe", ms.SleepVote)
    leaderless = database(sleep__round=but(votes={"p1": False, "p2": False}))
    minority = both(said(absent=True), silent("p2"), database(sleep__round=but(votes={"p1": True})))
    asks.unless(*NO_SUCH_ROUND, COMMITTED, said(granted=False), leaderless, minority)
    asks.even_if(said(granted=False, absent=True), both(passes("votes"), silent("p3")))
    assert not asks.when().take().deeds
    assert "SleepAbort" in asks.when(passes("votes")).deeds
    assert "SleepAbort" in asks.when().take(passes("votes")).deeds


def test_P34_a_copy_is_read_for_the_seal_when_it_has_the_leaders_entries() -> None:
    looks = moment("p2", "Probe", ms.SealRequest)
    looks.unless(*OTHER_EPOCHS, UNKNOWN, NO_VOTE, given(sender="p3"))
    assert looks.when(NO_VOTE).told(ms.ReplicaStatus) == ["p1"]
    assert looks.when().due("drain") == limits.VOTE_WINDOW
    assert not looks.when(said(index=0)).first(fx.Probe).strong
    moment("p1", "SealRequest", ip.Probed).unless(NO_VOTE, given(ok=False), given(leader=False))
    moment("p2", "Contents").unless(NO_VOTE, given(ok=False), given(applied=plus(-1)))
    moment("p2", "SealResponse").unless(NO_VOTE, given(thorough=True))


def test_P34_a_sleep_is_committed_when_the_copies_are_alike() -> None:
    commits = moment("p1", "SleepCommit", ms.SealResponse)
    commits.unless(
        *NO_SUCH_ROUND, COMMITTED, said(digest=b""), said(digest=b"odd"), said(thorough=True)
    )
    for why in (OUTBID, said(index=plus(1)), said(index=0)):
        assert "SleepAbort" in commits.when(why).deeds
    for why in (said(index=-1), passes("votes")):
        assert commits.when(why).first(ms.SleepCommit).index == -1
    assert commits.when(said(digest=b"odd")).due("votes") == limits.COMPARE_WINDOW


def test_P32_a_member_stops_only_for_its_own_vote() -> None:
    stops = moment("p2", "sleep committed")
    stops.unless(*OTHER_EPOCHS, UNKNOWN, NO_VOTE, OUTBID)
    for why in (
        database(lost="missing"),
        database(process__state="stopping"),
        database(state="waking"),
    ):
        assert stops.when(why).deeds - {"commit ignored"} == {"ReplicaStatus"}
    assert stops.when(NO_VOTE).told(ms.WakeIntent) == ["p1", "p3"]
    for index, doubted in ((0, False), (-1, True)):
        after = stops.when(database(replayed=True, copies_set_aside=1), said(index=index)).replica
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
    for flaw in (given(cause="killed"), given(wal_empty=False), database(snapshot_index=-1)):
        assert not reports.when(flaw).first(ms.SleepReport).clean
    assert reports.when(database(snapshot_index=0)).first(ms.SleepReport).clean
    assert reports.when(OUTBID).told(ms.SleepReport) == ["p3"]
    assert reports.when(database(promise=but(holder=""))).told(ms.SleepReport) == ["p1"]
    moment("p1", "hibernated").unless(*NO_SUCH_ROUND, OUTBID)
    seals = moment("p1", "sleep sealed")
    seals.unless(said(clean=False), said(applied=plus(1)), said(applied=plus(-1)), passes("stops"))
    assert seals.when(said(epoch=plus(-1))).deeds == {"ReplicaStatus"}
    assert not seals.when(database(sleep__round=None)).deeds


def test_P35_a_member_says_that_it_sleeps_only_if_nothing_could_end_the_sleep() -> None:
    answers = Moment(stories.read_asleep, "p2", "CurrentResponse")
    assert answers.when().first(ms.CurrentResponse).asleep
    forgot = node(forgotten=lambda trial, _: {trial.replica.incarnation: {}})
    for doubt in (
        UNKNOWN,
        LISTENS,
        OUTBID,
        forgot,
        database(lost="missing"),
        database(state="waking"),
        database(process__state="stopping"),
        recorded(stamp=Stamp(0, 9, 0)),
    ):
        assert not answers.when(doubt).first(ms.CurrentResponse).asleep


def test_P35_a_copy_is_current_when_most_have_answered_this_very_question() -> None:
    Moment(stories.read_asleep, "p1", "CurrentRequest").unless(
        given(current=False), given(name="other"), recorded(seal=None)
    )
    permits = Moment(stories.read_asleep, "p1", "SealedCopy")
    permits.unless(
        UNKNOWN, said(number=plus(-1)), said(asleep=False), given(sender="p4"), node(workers=set())
    )
    asked = Moment(stories.read_asleep, "p1", "CurrentRequest").when()
    assert permits.when().replica.gate.readers.current_at == asked.now
    assert not permits.when(said(asleep=False)).take(given(sender="p3")).first(fx.SealedCopy).open
    assert not permits.when(passes("current")).first(fx.SealedCopy).open
    assert not asked.take().deeds, "a second client waits for the next question"
    assert "CurrentRequest" in asked.take(comes("p2", permits.when().given.message)).deeds


def test_P34_a_reader_counts_until_it_has_closed_the_copy_as_it_was_told() -> None:
    reads = Moment(stories.read_asleep, "p1", "SealedCopy").when(
        database(readers=but(closing=True))
    )
    generation = reads.first(fx.SealedCopy).generation
    reads.take(instead(ip.SealedAck, worker=1, generation=generation, in_flight=0))
    assert reads.replica.gate.readers.workers == {1}


def test_R39_the_first_read_sets_the_time_of_the_wake_behind_it() -> None:
    read = Moment(stories.read_asleep, "p1", "SealedCopy")
    visit, soon = instead(ip.SealedReadServed), node(config=but(wake_behind=SECOND))
    assert read.when(visit, soon).take(given(now=plus(1))).due("behind") == SECOND - 1
    for other in (node(config=but(wake_behind=0)), database(state="waking"), given(incarnation="")):
        assert read.when(visit, soon, other).due("behind") is None


def test_R4_a_database_that_shall_never_sleep_sleeps_for_an_operator_alone() -> None:
    looks = Moment(stories.replaced_asleep, "p2", "Probe", ms.SleepRequest)
    never = recorded(preference=Preference(1, "", 0))
    looks.unless(
        UNKNOWN, CLOSING, never, database(state="waking"), database(process__state="stopping")
    )
    looks.even_if(both(never, said(idle=0)))


def test_P32_a_member_whose_vote_is_void_does_nothing_for_the_seal() -> None:
    void = hibernation("void")
    moment("p1", "SealRequest", ip.Probed).unless(void)
    moment("p2", "Probe", ms.SealRequest).unless(void)
    for deed in ("Contents", "SealResponse", "sleep committed"):
        moment("p2", deed).unless(void)


def test_P33_a_member_follows_a_recorded_sleep_only_while_its_process_serves() -> None:
    news = comes("p1", moment("p1", "hibernated").when().first(ms.RecordUpdate))
    idle = moment("p2", "database idle")
    assert idle.when(news).deeds == {"Gate"}
    assert not idle.when(news, database(process__state="stopping")).deeds
