"""Which member requests an epoch, which members promise it, and when it is won or lost (P1–P5)."""

from __future__ import annotations

from typing import Any, get_args

import pytest
from attrs import evolve

from protocol import limits
from protocol.cluster import drop_quorum, epochs
from protocol.local import promises
from protocol.state import rounds
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Stamp, Version
from tests.protocol.bench import (
    ALL,
    BOOTED,
    EPOCH,
    ID,
    Bench,
    peers,
    promise_request,
    record,
    replica_rows,
)
from tests.protocol.circumstances import (
    SYNCING,
    down,
    passes,
    recorded,
)
from tests.protocol.moments import (
    Change,
    both,
    but,
    database,
    node,
)

NEXT = EPOCH + 1
DROP = ms.DropRequest(ID, BOOTED + limits.DROP_FRESH)
ANSWERS = {
    "y": (True, ms.ReplicaStatus(ID, NEXT, "hibernating", NEXT)),
    "n": (False, ms.ReplicaStatus(ID, NEXT, "active", ready=True)),
    "r": (True, ms.ReplicaStatus(ID, NEXT, "active", ready=True)),
    "w": (True, ms.ReplicaStatus(ID, NEXT, "withdrawn", NEXT)),
    "x": (False, ms.ReplicaStatus(ID, NEXT, "withdrawn", NEXT)),
    "o": (True, ms.ReplicaStatus(ID, NEXT, "withdrawn", EPOCH - 1)),
    "s": (False, ms.ReplicaStatus(ID, NEXT - 1, "active")),
    "a": (False, ms.ReplicaStatus(ID, 0, "absent"), True),
    "l": (
        True,
        ms.ReplicaStatus(ID, NEXT, "active", record=record(version=Version(1, NEXT + 1, 0, ""))),
    ),
}
"""The responses to a promise request, by letter. y: granted. n: rejected. r: granted and ready. w:
granted, with a prepared drop. x: rejected, with a prepared drop. o: granted, with a drop that is
already over. s: rejected, without a promise for this epoch. a: abstains. l: granted, with a record
that is later than the drop."""


def token(digits: str, purpose: Any, left: str = "") -> Bench:
    bench = Bench(*replica_rows(digits), rows.EpochPromise(ID, NEXT, "p1")).heartbeats("2345")
    bench.replica.epochs.round = rounds.PromiseRound(NEXT, purpose, record(left) if left else None)
    bench.replica.process.voters = tuple(
        member.node_id(ID) for member in bench.replica.record.joined
    )
    return bench


def outcome(bench: Bench, answers: str) -> str:
    """Deliver the responses of p1, p2 and so on, and return the callbacks that they trigger. A dot
    stands for a response that never arrives."""
    calls: list[str] = []
    purpose = bench.replica.epochs.round.purpose
    won = {"drop": lambda *_: calls.append("drop"), purpose: lambda *_: calls.append("won")}
    lost = {purpose: lambda *_: calls.append("lost")}
    for name, letter in zip(ALL, answers, strict=False):
        if letter != ".":
            answer = ms.PromiseResponse(ID, NEXT, *ANSWERS[letter])
            epochs.on_promise_response(bench.turn, name, answer, won, lost)
    return " ".join(calls)


@pytest.mark.parametrize(
    ("digits", "answers", "unreachable", "result"),
    [
        ("123", "yn", "", ""),
        ("123", "yny", "", "won"),
        ("123", "yn", "3", "lost"),
        ("123", "y", "23", ""),
        ("1234", "yy", "", ""),
        ("1234", "ynn", "", "lost"),
        ("12345", "ynn", "4", ""),
        ("12345", "ynnn", "", "lost"),
        ("123+4", "yy", "", "won"),
        ("123+4", "y..y", "", ""),
        ("123+4", "yn.n", "", ""),
        ("123+4", "yn", "3", "lost"),
    ],
)
def test_P2_P3_epoch_is_won_by_a_majority_and_lost_when_no_majority_is_possible(
    digits: str, answers: str, unreachable: str, result: str
) -> None:
    bench = token(digits, "wake").having(*map(down, peers(unreachable)))
    assert outcome(bench, answers) == result
    assert bench.replica.epochs.promise.holder == ("" if result == "lost" else "p1")
    assert (bench.replica.epochs.round is None) == bool(result)


@pytest.mark.parametrize("purpose", ["rebuild", "replace"])
@pytest.mark.parametrize(
    ("digits", "left", "answers", "won"),
    [
        ("123", "", "yrr", True),
        ("123", "", "yry", False),
        ("123", "", "yrn", False),
        ("123", "13", "rr", False),
        ("123", "13", "r.r", True),
        ("1+2", "", "y", True),
        ("12", "", "yr", False),
    ],
)
def test_P51_voters_change_only_if_the_remaining_ones_form_a_running_quorum(
    purpose: str, digits: str, left: str, answers: str, won: bool
) -> None:
    assert (outcome(token(digits, purpose, left), answers) == "won") == won


@pytest.mark.parametrize("purpose", ["rebuild", "replace"])
def test_repair_retries_a_lost_epoch_with_the_same_remaining_members(purpose: str) -> None:
    bench = token("123", purpose, "13")
    assert not outcome(bench, "ynn")
    assert bench.replica.epochs.round == rounds.PromiseRound(
        NEXT + 1, purpose, record("13"), again=True
    )


@pytest.mark.parametrize(
    ("digits", "answers", "change", "result", "spared"),
    [
        ("123", "yo", both(), "won", True),
        ("123", "yw", down("p3"), "", False),
        ("123", "ywy", both(), "lost drop", True),
        ("123", "ywn", both(), "lost drop", True),
        ("123", "yws", both(), "lost", False),
        ("123", "yxy", both(), "lost drop", True),
        ("123", "ww", both(), "lost drop", False),
        ("123", "yw", node(retired={"p3"}), "lost drop", False),
        ("123+4", "ywa", both(), "lost drop", False),
        ("123", "yw", database(absent={"p3"}), "", False),
        ("123", "wl", node(retired={"p3"}), "won", True),
        ("1234", "yyw", both(), "lost drop", True),
        ("123+45", "ywy", both(), "lost drop", True),
        ("12345", "yyw", node(retired={"p4"}), "", False),
    ],
)
def test_R8_interrupted_drop_is_resolved_first_and_only_when_its_outcome_is_known(
    digits: str, answers: str, change: Change, result: str, spared: bool
) -> None:
    bench = token(digits, "wake").having(change)
    requested = bench.replica.epochs.round
    assert outcome(bench, answers) == result
    assert drop_quorum.can_abort(bench.replica, requested) == spared
    assert bench.replica.epochs.promise.holder == ("" if result == "lost" else "p1")


def test_P54_abstention_counts_as_neither_a_promise_nor_a_rejection() -> None:
    assert outcome(token("123", "wake").having(down("p3")), "ya") == ""
    assert outcome(token("123", "wake"), "yay") == "won"


def test_R8_repeated_drop_wins_its_epoch_while_a_member_is_unresponsive() -> None:
    assert outcome(token("123", "drop"), "yw") == "won"


@pytest.mark.parametrize("promise", [but(holder=""), but(holder="p2"), but(epoch=NEXT + 1)])
def test_P5_promise_round_fails_if_the_nodes_own_promise_changes_meanwhile(promise: Any) -> None:
    assert outcome(token("123", "wake").having(database(promise=promise)), "yy") == "lost"


def test_promise_round_ignores_repeated_requests_and_responses_for_other_epochs() -> None:
    bench = Bench(*replica_rows()).synced().gets(DROP)
    assert bench.first(ms.PromiseRequest) == ms.PromiseRequest(ID, NEXT, "drop", record().stamp)
    assert not bench.take().emitted
    for epoch in (NEXT - 1, NEXT + 1, NEXT):
        assert bool(bench.gets(ms.PromiseResponse(ID, epoch, *ANSWERS["y"])).emitted) == (
            epoch == NEXT
        )


@pytest.mark.parametrize(("unreachable", "windows"), [("3", (1, 2, 4, 4)), ("23", (1, 1))])
def test_promise_timeout_doubles_while_live_members_respond_late(
    unreachable: str, windows: tuple[int, ...]
) -> None:
    bench = Bench(*replica_rows()).synced().having(*map(down, peers(unreachable)))
    for window in windows:
        epochs.request_epoch(bench.turn, bench.replica, "wake")
        assert bench.due("promise") == window * limits.PROMISE_WINDOW
        assert not bench.take(passes("promise")).replica.epochs.promise.holder
    epoch = bench.gets(DROP).first(ms.PromiseRequest).epoch
    bench.gets(ms.PromiseResponse(ID, epoch, *ANSWERS["y"]))
    assert epochs.timeout(bench.replica) == limits.PROMISE_WINDOW


@pytest.mark.parametrize(
    ("digits", "change", "first", "rank"),
    [
        ("321", both(), "p1", 0),
        ("321", SYNCING, "p2", 2),
        ("23+1", both(), "p2", 2),
        ("13+2", SYNCING, "p3", 1),
        ("123", both(SYNCING, database(absent={"p2"})), "p3", 1),
        ("123", both(SYNCING, down("p2")), "p3", 1),
        ("23+1", both(*map(down, peers("245"))), "p3", 1),
        ("2+1", down("p2"), "p1", 0),
    ],
)
def test_P2_lowest_eligible_member_with_a_replica_coordinates_first(
    digits: str, change: Change, first: str, rank: int
) -> None:
    bench = Bench(*replica_rows(digits)).synced().having(change)
    assert epochs.coordinator(bench.turn, bench.replica) == first
    assert epochs.rank(bench.turn, bench.replica) == rank


@pytest.mark.parametrize(
    ("holder", "epoch", "stamp", "granted"),
    [
        ("p2", 9, Stamp(1, 3, 1), True),
        ("p2", 8, Stamp(1, 3, 1), False),
        ("", 9, Stamp(1, 3, 1), False),
        ("p3", 9, Stamp(1, 3, 1), False),
        ("p3", 10, Stamp(1, 3, 0), False),
        ("p3", 10, Stamp(1, 4, 0), True),
        ("p3", 10, Stamp(2, 0, 0), False),  # a promise counts for one generation (P66)
    ],
)
def test_P1_epoch_is_granted_to_one_holder_that_knows_the_newest_member_list(
    holder: str, epoch: int, stamp: Stamp, granted: bool
) -> None:
    before = rows.EpochPromise(ID, 9, holder)
    bench = (
        Bench(*replica_rows(), before).synced().gets(ms.PromiseRequest(ID, epoch, "wake", stamp))
    )
    answer = bench.first(ms.PromiseResponse)
    assert (answer.epoch, answer.granted) == (epoch, granted)
    assert bench.replica.epochs.promise == (
        rows.EpochPromise(ID, epoch, "p2") if granted else before
    )


def test_P8_P61_no_promise_is_made_by_a_syncing_node_or_to_a_non_member() -> None:
    bench = Bench(*replica_rows())
    assert not bench.gets(promise_request(9)).emitted
    assert bench.synced().gets(promise_request(9), "p4").emitted == {"ReplicaStatus"}


@pytest.mark.parametrize(("fenced", "vote"), [(EPOCH - 1, EPOCH), (EPOCH, 0), (NEXT, 0)])
def test_P3_P32_fencing_voids_a_vote_but_lowers_no_promise_and_opens_no_gate(
    fenced: int, vote: int
) -> None:
    bench = Bench(*replica_rows()).having(database(sleep__stage="voted", sleep__epoch=EPOCH))
    promises.fence(bench.turn, bench.replica, fenced)
    assert (bench.replica.vote, bench.replica.closing) == (vote, EPOCH)
    assert bench.replica.epochs.promise.epoch == max(fenced, EPOCH)


@pytest.mark.parametrize(
    ("digits", "before", "after"),
    [
        ("12", (1, 5, 4), (1, 6, 0)),
        ("12", (2, 6, 4), (2, 6, 5)),
        ("1", (4, 5, 0), (4, 6, 0)),
    ],
)
def test_P5_next_record_version_keeps_the_generation_and_counts_within_its_epoch(
    digits: str, before: tuple[int, int, int], after: tuple[int, int, int]
) -> None:
    bench = token(digits, "wake").having(node(life=3), recorded(version=Version(*before, "s2")))
    assert promises.next_version(bench.turn, bench.replica, NEXT) == Version(*after, "s1")


@pytest.mark.parametrize(
    ("stored", "change", "fields"),
    [
        ((), database(sleep__stage="stopping", sleep__epoch=7), {"slept": 7}),
        ((), database(state="waking", process__state="starting"), {"state": "waking", "slept": 0}),
        (
            (),
            database(state="idle", process__state="ready"),
            {"state": "idle", "slept": 0, "ready": True},
        ),
        ((), database(process__state="snapshotting"), {}),
        ((), database(lost="foreign"), {"state": "absent"}),
        ((), database(lost="unhealthy"), {"state": "absent"}),
        ((rows.PreparedDrop(ID, 8),), database(lost="missing"), {"state": "withdrawn", "slept": 8}),
    ],
)
def test_P4_replica_status_reflects_the_state_of_the_replica(
    stored: tuple[Any, ...], change: Change, fields: dict[str, Any]
) -> None:
    bench = Bench(*replica_rows(), rows.EpochPromise(ID, 9, ""), *stored).having(change)
    asleep = ms.ReplicaStatus(ID, 9, "hibernating", EPOCH, record=record())
    assert bench.gets(ms.ReplicaStatusRequest(ID)).first(ms.ReplicaStatus) == evolve(
        asleep, **fields
    )


def test_P4_P20_node_without_a_replica_reports_its_absence_only_after_syncing() -> None:
    bench, request, other = Bench(), ms.ReplicaStatusRequest(ID), record("234")
    assert not bench.gets(request).emitted
    assert not bench.gets(ms.RecordUpdate(other)).gets(request).emitted
    assert bench.synced().gets(request).first(ms.ReplicaStatus) == ms.ReplicaStatus(
        ID, 0, "absent", record=other
    )
    assert bench.gets(ms.Dropped(ID)).gets(request).emitted == {"Dropped"}


def test_P4_record_is_merged_from_any_message_that_carries_one_however_late() -> None:
    newer = record(version=Version(1, 9, 0, "s2"))
    stands = ms.ReplicaStatus(ID, 9, "hibernating", 9, record=newer)
    for message in (
        ms.PromiseResponse(ID, 2, False, stands),
        ms.PromiseResponse(ID, 2, True, stands),
        ms.SleepVote(ID, 2, False, status=stands),
        ms.MembersStored(ID, 2, False, stands),
        ms.JoinOrder(newer, "", 0),
        ms.SyncRecords(0, 0, (newer,), (), ()),
    ):
        assert Bench(*replica_rows()).gets(message).replica.record == newer


def test_P2_promise_request_goes_to_down_and_absent_members_too() -> None:
    bench = Bench(*replica_rows()).synced().having(down("p2"), database(absent={"p3"}))
    assert bench.gets(DROP, "p4").recipients(ms.PromiseRequest) == ["p2", "p3"]


def test_P2_leaving_member_still_counts_towards_the_majority_of_promises() -> None:
    assert not outcome(token("1234", "replace", "123"), "rr")


def test_promise_of_a_former_member_cannot_abort_a_drop() -> None:
    requested = rounds.PromiseRound(NEXT, "wake", granted={"p1", "p4"})
    assert not drop_quorum.can_abort(Bench(*replica_rows()).replica, requested)


@pytest.mark.parametrize("purpose", get_args(ms.Purpose))
def test_P1_requester_with_an_outdated_member_list_gets_no_epoch_for_any_purpose(
    purpose: ms.Purpose,
) -> None:
    requested = ms.PromiseRequest(ID, NEXT, purpose, Stamp(1, 3, 0))
    assert not Bench(*replica_rows()).synced().gets(requested).first(ms.PromiseResponse).granted
