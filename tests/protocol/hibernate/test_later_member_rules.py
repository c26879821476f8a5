"""Sleeps and wakes use the current members, and a candidate does not count in them (P6, R44)."""

from __future__ import annotations

from protocol import effects as fx
from protocol import inputs as ip
from protocol.wire import messages as ms
from tests.protocol import stories
from tests.protocol.circumstances import (
    OUTBID,
    down,
    member,
    passes,
)
from tests.protocol.moments import (
    both,
    given,
)
from tests.protocol.situations import (
    CANDIDATE,
    SLEEP,
    active,
    asleep,
    gets,
    launches,
    queries,
    reads,
    sends,
    starting,
    step,
    stopped,
)


def test_R44_member_added_after_the_creation_gets_the_same_messages_as_the_others() -> None:
    later = member("p3", peer="p4")
    for trial, kind in (
        (active(gets(ip.PutToSleep, -9), later), ms.SleepRequest),
        (active(sends("p1", ms.SleepCommit, SLEEP, 6), later), ms.WakeIntent),
        (stopped(passes("doubt"), later), ms.ReplicaStatusRequest),
        (starting(passes("quorum"), later), ms.ReplicaStatusRequest),
        (asleep(reads(), later), ms.CurrentRequest),
    ):
        assert trial.recipients(kind) == ["p1", "p4"]
    assert launches(later).first(fx.Start).sources == ("p1", "p4")
    hops = active(queries(elsewhere=True), later).first(fx.Route).hops
    assert {hop.peer for hop in hops} == {"p1", "p4"}


def test_P31_candidate_receives_the_sleep_proposal_and_its_outcome() -> None:
    commits = step(stories.falls_asleep, "p1", "SleepCommit")
    proposes = step(stories.falls_asleep, "p1", "SleepProposal")
    assert "p4" in proposes.when(CANDIDATE).recipients(ms.SleepProposal)
    assert "p4" in commits.when(CANDIDATE).recipients(ms.SleepCommit)
    assert "p4" in commits.when(CANDIDATE, OUTBID).recipients(ms.SleepAbort)
    step(stories.falls_asleep, "p1", "Probe", ms.SleepVote).unless(CANDIDATE)
    step(stories.falls_asleep, "p1", "sleep sealed").unless(CANDIDATE)


def test_P6_candidate_does_not_count_towards_any_majority() -> None:
    candidate = both(CANDIDATE, given(sender="p4"))
    step(stories.rebuilt, "p1", "JoinOrder").unless(candidate)
    step(stories.read_asleep, "p1", "SealedCopy").unless(candidate)
    vote = step(stories.falls_asleep, "p1", on=ms.SleepVote)
    assert not vote.when(candidate, down("p2"), down("p3")).emitted
    report = step(stories.falls_asleep, "p1", on=ms.SleepReport)
    assert "sleep incomplete" in report.when(candidate).take(passes("stops")).emitted
