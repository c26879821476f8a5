"""The steps from the proposal of a sleep to its commit or abort (P31, P32, P34, P38)."""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.wire import messages as ms
from tests.protocol import stories
from tests.protocol.circumstances import (
    OUTBID,
    UNKNOWN,
    comes,
    down,
    exits,
    hibernation,
    member,
    passes,
    recorded,
)
from tests.protocol.moments import (
    Change,
    Trial,
    both,
    but,
    database,
    given,
    message_with,
    plus,
)
from tests.protocol.situations import (
    NO_COPY,
    PORT,
    SLEEP,
    acks,
    active,
    after,
    asleep,
    closing,
    fenced,
    idle,
    outcome,
    outside,
    promised,
    queries,
    sample,
    sends,
    starting,
    step,
    stopped,
    uses,
    voted,
)

first_idle = after(stories.falls_asleep, "p1", "database idle")
proposed = after(stories.falls_asleep, "p1", "SleepProposal")
two_votes = after(stories.falls_asleep, "p1", on=ms.SleepVote)
all_votes = after(stories.falls_asleep, "p1", "Probe", ms.SleepVote)
ABORTED = sends("p1", ms.SleepAbort, SLEEP, "a veto")


def test_P31_P54_sleep_coordinator_waits_for_each_live_member_that_has_a_replica() -> None:
    second = sends("p2", ms.IdleUpdate, True)
    assert set(first_idle().recipients(ms.ReplicaStatusRequest)) == {"p2", "p3"}
    for why in (down("p3"), database(absent={"p3"}), member("p3", raft=0)):
        assert "PromiseRequest" in first_idle(second, why).emitted
    in_use = sends("p3", ms.IdleUpdate, False)
    assert not first_idle(in_use, database(idle={"p1", "p3"})).take(second).emitted
    for sign in (
        in_use,
        sends("p3", ms.ReplicaStatusRequest),
        sends("p3", ms.ReplicaStatus, 1, "active"),
    ):
        assert first_idle(sign, database(absent={"p2", "p3"})).replica.membership.absent == {"p2"}


def test_P31_absence_reported_before_the_proposal_excludes_no_member_from_the_vote() -> None:
    second = step(stories.falls_asleep, "p1", on=ms.SleepVote)
    assert not second.when(database(absent={"p3"})).emitted
    assert not two_votes(sends("p4", ms.SleepVote, SLEEP, False)).emitted


def test_P31_seal_index_is_requested_from_the_raft_leader() -> None:
    followers = database(sleep__round=but(votes={"p1": False, "p2": False}))
    trial = two_votes(sends("p3", ms.SleepVote, SLEEP, True, leader=True), followers)
    assert (trial.recipients(ms.SealRequest), trial.first(ms.SealRequest).index) == (["p3"], -1)
    assert all_votes().first(fx.Probe).strong
    assert not closing(acks()).first(fx.Probe).strong
    for leads in (True, False):
        trial = closing(acks(), database(leader=not leads)).take(sample(leader=leads))
        assert trial.first(ms.SleepVote).leader == leads


def test_P31_member_responds_only_to_the_holder_of_its_promise() -> None:
    third = promised(SLEEP, "p3")
    assert closing(acks(), third).take(sample()).recipients(ms.SleepVote) == ["p3"]
    assert closing(queries(), third).recipients(ms.SleepVote) == ["p3"]
    assert not closing(queries(), promised(SLEEP)).recipients(ms.SleepVote)
    rejection = idle(sends("p1", ms.SleepProposal, SLEEP), third).first(ms.SleepVote)
    assert (rejection.granted, rejection.status.promised) == (False, SLEEP), "P4"
    trial = voted(sends("p3", ms.SealRequest, SLEEP, -1), third)
    assert trial.take(sample(leader=True)).recipients(ms.SealResponse) == ["p3"]
    trial = voted(sends("p3", ms.SealRequest, SLEEP, 6), third)
    assert trial.take(outcome(ip.ContentsRead)).recipients(ms.SealResponse) == ["p3"]


def test_P54_node_votes_absent_only_if_it_knows_the_database_and_is_not_copying() -> None:
    proposal = sends("p1", ms.SleepProposal, 9)
    assert outside(proposal).first(ms.SleepVote).absent
    assert not outside(proposal, UNKNOWN).emitted
    assert not starting(proposal, NO_COPY, database(joining=3)).first(ms.SleepVote).absent


def test_P33_proposal_of_a_later_sleep_wakes_a_member_that_missed_the_wake() -> None:
    assert "Start" in asleep(sends("p1", ms.SleepProposal, 9), promised(9, "p1")).emitted
    assert stopped(sends("p1", ms.SleepProposal, SLEEP)).emitted == {"SleepVote"}
    assert active(sends("p1", ms.SleepProposal, 9), promised(9, "p1")).emitted == {"SleepVote"}


@pytest.mark.parametrize("cause", [queries(), uses(), ABORTED, passes("drain")])
def test_P3_veto_opens_the_gate_and_fences_its_own_epoch(cause: Change) -> None:
    for trial in (closing(cause), voted(cause)):
        assert (trial.first(fx.Gate).open, trial.replica.closing) == (True, 0)
        assert (fenced(trial), trial.due("drain"), trial.replica.state) == (SLEEP, None, "active")
        assert trial.first(ms.SleepVote).epoch == SLEEP
    assert fenced(closing(cause, OUTBID)) is None


def test_abort_ends_only_the_sleep_that_its_sender_has_proposed() -> None:
    for why in (given(sender="p3"), message_with(epoch=9), UNKNOWN, database(sleep__stage="awake")):
        assert not voted(ABORTED, why).emitted
    for trial in (voted(ABORTED, message_with(epoch=1)), outside(ABORTED)):
        assert trial.emitted == {"ReplicaStatus"}, "P4"


def test_P31_sleep_round_has_deadlines_and_its_abort_reaches_all_members() -> None:
    assert proposed().due("votes") == limits.VOTE_WINDOW
    assert two_votes(passes("votes"), down("p3")).due("votes") == limits.SEAL_WINDOW
    trial = proposed(sends("p3", ms.SleepVote, SLEEP, False))
    assert trial.recipients(ms.SleepAbort) == ["p2", "p3"]
    assert (trial.replica.sleep.round, trial.due("votes"), trial.replica.gate.open) == (
        None,
        None,
        True,
    )


def test_P32_sleep_round_and_vote_end_when_rqlited_exits() -> None:
    trial = two_votes(exits())
    assert (trial.replica.sleep.round, trial.replica.vote) == (None, 0)
    assert trial.due("votes") is trial.due("drain") is None


def test_P3_sleep_is_not_committed_in_a_fenced_epoch() -> None:
    step(stories.falls_asleep, "p1", "SleepCommit").unless(promised(SLEEP))


def test_P31_P34_sleep_without_all_votes_needs_a_confirmed_leader_and_has_no_seal() -> None:
    absent = sends("p3", ms.SleepVote, SLEEP, False, absent=True)
    for why in (absent, both(absent, member("p3", raft=0))):
        assert two_votes(why).take(sample(leader=True)).first(ms.SleepCommit).index == -1
        assert "SleepAbort" in two_votes(why).take(sample(leader=False)).emitted
    assert all_votes(sample(ok=False)).first(ms.SleepCommit).index == -1
    assert not all_votes(sends("p4", ms.SealResponse, SLEEP, -1)).emitted


def test_leader_withdraws_its_vote_when_a_member_is_not_a_raft_voter() -> None:
    trial = voted(sends("p1", ms.SealRequest, SLEEP, -1))
    trial = trial.take(sample(leader=True, voters=trial.replica.process.voters[:2]))
    assert not trial.first(ms.SleepVote).granted
    assert not trial.recipients(ms.SealResponse)


def test_P34_seal_response_has_the_index_at_which_the_replica_was_actually_read() -> None:
    trial = voted(sends("p1", ms.SealRequest, SLEEP, 6))
    assert trial.take(sample(applied=5)).due("reach") == limits.REPROBE
    assert not trial.take(passes("reach")).first(fx.Probe).strong
    assert trial.take(sample(applied=7)).first(fx.Contents)
    read = outcome(ip.ContentsRead, applied=7, digest=b"a")
    answer = trial.take(read).first(ms.SealResponse)
    assert (answer.index, answer.digest) == (7, b"a")
    assert trial.take(given(digest=b"")).first(ms.SealResponse).index == -1
    assert not trial.take(given(run=plus(-1))).emitted


def test_seal_work_for_an_earlier_sleep_is_discarded() -> None:
    next_vote = hibernation("reset", "propose", "vote", epoch=SLEEP + 1)
    requested = sends("p1", ms.SealRequest, SLEEP, 6)
    assert not voted(requested).take(sample(applied=7), next_vote).emitted
    assert not voted(requested).take(sample(applied=5)).take(passes("reach"), next_vote).emitted
    read = outcome(ip.ContentsRead, applied=7, digest=b"a")
    assert not voted(requested).take(sample(applied=7)).take(read, next_vote).emitted


def test_P31_seal_response_before_enough_votes_commits_nothing() -> None:
    for index in (-1, 6):
        assert not two_votes(sends("p2", ms.SealResponse, SLEEP, index, b"a")).emitted


def compared(digests: str, *changes: Change) -> Trial:
    """Compare the replicas. Each letter is one member's digest."""
    peers = [f"p{number + 1}" for number in range(len(digests))]
    members = recorded(members=tuple(ms.Member(peer, peer, PORT) for peer in peers))
    votes = database(sleep__round=but(votes=dict.fromkeys(peers, False)))
    trial = all_votes(members, sample(leader=True, applied=6), votes, *changes)
    assert trial.first(ms.SealRequest)
    trial.take(outcome(ip.ContentsRead, applied=6, digest=digests[0].encode()))
    for peer, digest in zip(peers[1:], digests[1:], strict=True):
        assert not trial.emitted, "not all have answered yet"
        trial.take(sends(peer, ms.SealResponse, SLEEP, 6, digest.encode()))
    return trial


@pytest.mark.parametrize(
    ("digests", "odd"), [("aab", {"p3"}), ("baa", {"p1"}), ("aabca", {"p3", "p4"})]
)
def test_P38_sleep_abort_names_the_replicas_that_differ_from_the_majority(
    digests: str, odd: set[str]
) -> None:
    assert set(compared(digests, database(replayed=True)).first(ms.SleepAbort).odd) == odd


@pytest.mark.parametrize("digests", ["ab", "abc", "aabb", "aabcd"])
def test_P38_replicas_without_an_equal_majority_replay_their_logs_once_and_sleep_unsealed(
    digests: str,
) -> None:
    assert len(compared(digests).first(ms.SleepAbort).odd) == len(digests)
    trial = compared(digests, database(replayed=True))
    assert (trial.first(ms.SleepCommit).index, trial.replica.sleep.conflict) == (-1, True)
    assert "Snapshot" not in trial.emitted


def test_P38_conflict_is_cleared_when_the_replicas_compare_equal() -> None:
    assert not voted(
        sends("p1", ms.SleepCommit, SLEEP, 6), database(conflict=True)
    ).replica.sleep.conflict


@pytest.mark.parametrize(
    ("replayed", "odd", "set_aside"),
    [(False, ("p2",), False), (True, ("p2",), True), (True, ("p1", "p2"), False)],
)
def test_P38_replica_is_set_aside_only_if_it_still_differs_after_a_replay(
    replayed: bool, odd: tuple[str, ...], set_aside: bool
) -> None:
    trial = voted(ABORTED, message_with(odd=odd), database(replayed=replayed))
    assert trial.emitted - {"log replayed"} == {"Terminate"}
    assert (fenced(trial), trial.due("drain"), trial.replica.sleep.replayed) == (SLEEP, None, True)
    assert not trial.take(uses()).replica.gate.open
    assert ("RemoveReplica" in trial.take(exits("stopped")).emitted) == set_aside


def test_P38_sleep_abort_resets_the_idle_time_only_if_a_replica_differs() -> None:
    assert voted(ABORTED, message_with(odd=("p3",))).replica.sleep.last_used == voted().now
    assert voted(ABORTED).replica.sleep.last_used == voted().replica.sleep.last_used


def test_P38_late_abort_or_commit_does_not_change_the_verdict_on_a_replica() -> None:
    assert "Terminate" not in voted(queries()).take(ABORTED, message_with(odd=("p2",))).emitted
    assert active(
        sends("p1", ms.SleepCommit, SLEEP, 6), database(replayed=True)
    ).replica.sleep.replayed


def test_P34_seal_response_without_a_digest_commits_nothing() -> None:
    assert (
        not step(stories.falls_asleep, "p1", "SleepCommit").when(message_with(digest=b"")).emitted
    )


def test_R8_sleep_abort_does_not_open_the_gate_of_a_dropped_database() -> None:
    assert (
        "Gate"
        not in voted(sends("p1", ms.Dropped))
        .take(comes("p1", voted(ABORTED).given.message))
        .emitted
    )
