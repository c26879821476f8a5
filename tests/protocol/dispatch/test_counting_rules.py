"""Rules that depend on how many members a database has, or how many databases a node has.

Most stories have one database with three members, for which many wrong formulas give the right
number.
"""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.turn import Turn
from protocol.wire import messages as ms
from tests.protocol import stories
from tests.protocol.bench import members
from tests.protocol.circumstances import (
    comes,
    passes,
    recorded,
    wanted,
)
from tests.protocol.moments import (
    Change,
    Moment,
    Trial,
    both,
    but,
    database,
    given,
    message_with,
    node,
)


def leader_of(digits: str, replicas: int, *changes: Change) -> tuple[Turn, Trial]:
    """Return the leader p1 with these members. Every member that has joined is a voter."""
    trial = Moment(stories.created, "p1", "database created").when()
    voters = tuple(
        member.node_id(trial.replica.incarnation) for member in members(digits) if member.raft
    )
    both(recorded(members=members(digits)), wanted(replicas), database(voters=voters), *changes)(
        trial
    )
    return Turn(trial.state, trial.now), trial


def count(trial: Trial, kind: type) -> int:
    return sum(
        isinstance(effect, kind) for effect in (*trial.effects.actions, *trial.effects.broadcasts)
    )


@pytest.mark.parametrize(
    ("digits", "replicas", "needed"),
    [("123", 3, "12"), ("12+3", 3, "123"), ("1234", 4, "124")],
)
def test_quorum_for_a_join_excludes_the_joiner_unless_it_is_a_candidate(
    digits: str, replicas: int, needed: str
) -> None:
    seeks = Moment(stories.rebuilt, "p1", "PromiseRequest", ip.Probed)
    requested = seeks.when(recorded(members=members(digits)), wanted(replicas)).replica.epochs.round
    assert requested.left.peers == tuple(member.peer for member in members(needed))


@pytest.mark.parametrize(
    ("digits", "begun", "state", "needs"),
    [
        ("123", 0, "waking", True),
        ("123", 5, "waking", True),
        ("12", 0, "waking", True),
        ("12", 5, "waking", False),
        ("1", 0, "waking", False),
    ],
)
def test_P54_member_without_data_needs_a_copy_only_if_others_can_admit_it(
    digits: str, begun: int, state: str, needs: bool
) -> None:
    lost = database(lost="missing", joining=begun, state=state)
    own, *others = members(digits)
    stamped = recorded(members=(evolve(own, join=begun), *others))
    assert leader_of(digits, 3, stamped, lost)[1].replica.needs_copy == needs


@pytest.mark.parametrize(
    ("replicas", "offers", "created"),
    [(3, 2, True), (3, 1, False), (2, 1, False), (4, 2, False), (5, 3, True)],
)
def test_R44_creation_needs_offers_from_a_majority_of_members_and_at_least_two(
    replicas: int, offers: int, created: bool
) -> None:
    def three_answers(trial: Trial) -> None:
        (creation,) = trial.state.creations.values()
        creation.replication_factor = replicas
        del creation.answers["p4"]
        for name in ("p1", "p2", "p3")[offers:]:
            creation.answers[name] = but(offer=None)(trial, creation.answers[name])

    closes = Moment(stories.created, "p1", "StoreCreation").when(three_answers, passes("offers"))
    assert ("StoreCreation" in closes.emitted) == created


def test_P34_sleep_without_all_votes_commits_without_comparing_replicas() -> None:
    two = database(sleep__round=but(votes={"p1": True, "p2": False}))
    read = Moment(stories.falls_asleep, "p1", "SealRequest", ip.Probed)
    assert read.when(two).first(ms.SleepCommit).index == -1
    assert "SleepAbort" in read.when(two, given(ok=False)).emitted
    assert "SleepCommit" in read.when(given(ok=False)).emitted
    read.even_if(given(applied=0))


@pytest.mark.parametrize("starts", [1, 2, 4])
def test_concurrent_repairs_are_limited_by_the_start_limit(starts: int) -> None:
    room = node(config=but(starts=starts))
    awake = Moment(stories.three_replaced, "p1", "ReplacementNeeded")
    assert count(awake.when(room, passes("repairs")), fx.Probe) == min(starts, 3)
    assert awake.when(room, passes("repairs")).due("repairs") == limits.REPAIR_POLL
    one_begun = awake.when().take(room, passes("repairs"))
    assert count(one_begun, fx.Probe) == {1: 1, 2: 1, 4: 2}[starts]


def test_queued_start_ends_on_a_drop_a_superseded_join_or_the_deadline() -> None:
    starts, crowded = Moment(stories.woken, "p2", "Start"), node(starting={*"abcdefghijkl"})
    record = starts.when().replica.record
    dropped = starts.when(crowded).take(comes("p1", ms.Dropped(record.incarnation)))
    assert not dropped.state.queued_starts | dropped.state.awake
    other = starts.when(crowded).take(database(runs_as=7), comes("p1", ms.RecordUpdate(record)))
    assert other.emitted == {"join superseded"}
    assert other.due("backoff")
    late = starts.when(crowded, database(waiters=[7])).take(passes("wake"))
    assert late.first(fx.Answer).problem == "busy"


@pytest.mark.parametrize(("digits", "copied"), [("4", False), ("14", True)])
def test_sole_member_without_a_replica_does_not_try_to_copy(digits: str, copied: bool) -> None:
    named, record_update = (
        Moment(stories.replaced, "p4", "new member"),
        message_with(record=but(members=members(digits))),
    )
    assert bool(named.when(record_update).state.replicas) == copied
    assert (
        bool(
            named.when(
                record_update, message_with(record=but(phase="hibernating"))
            ).state.unreplicated
        )
        == copied
    )


@pytest.mark.parametrize(("replicas", "text"), [(1, "has 1 replica"), (2, "gets 2 replicas")])
def test_R9_operator_is_told_the_new_number_of_replicas(replicas: int, text: str) -> None:
    notified = Moment(stories.grown, "p1", on=ip.SetPreference).when(given(replicas=replicas))
    assert notified.first(fx.Answer).detail.endswith(text)
