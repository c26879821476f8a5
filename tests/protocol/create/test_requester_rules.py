"""How clients wait for a creation, and when a name is reported as unknown (R1, R23)."""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire.records import Attempt, initial_record
from tests.protocol.circumstances import SYNCING, comes, down
from tests.protocol.creations import (
    EARLIER,
    EXISTING,
    FIRST,
    LATER,
    NAME,
    OTHER,
    OTHER_DROPPED,
    THIRD,
    knows,
    moment,
    promised,
)
from tests.protocol.moments import (
    Change,
    Trial,
    both,
    but,
    each,
    given,
    node,
    peer,
    plus,
)
from tests.protocol.steps import AS_IT_IS, actions, answers, client, expires


def requested(*changes: Change) -> Trial:
    """Let clients 7 and 8 of p2 request a name that no other node has requested before."""
    return moment("p2", "CreateResponse").when(*changes, client(7)).take(client(8))


def looked_up(*changes: Change) -> Trial:
    return moment("p2", "CreateResponse").when(*changes, client(7, creates=False))


def next_attempt(trial: Trial, *changes: Change) -> Attempt:
    assert trial.due("attempt") == limits.COORDINATOR_TIMEOUT
    return (
        trial.take(*changes, node(creations={}), expires("attempt")).first(ms.CreateRequest).attempt
    )


@pytest.mark.parametrize("why", [AS_IT_IS, SYNCING])
def test_R40_all_clients_of_a_creation_time_out_at_the_request_deadline(why: Change) -> None:
    trial = requested(why)
    assert trial.due("request") == limits.REQUEST_DEADLINE
    assert answers(trial.take(expires("request"))) == dict.fromkeys((7, 8), "create-timeout")
    assert trial.due("attempt") is None


def test_number_of_clients_waiting_for_one_name_is_bounded() -> None:
    trial = requested().take(client(9), node(pending=each(waiters=[0] * (limits.WAITERS - 1))))
    assert not answers(trial)
    assert answers(trial.take(client(10))) == {10: "busy"}


def test_oldest_queued_creation_starts_when_another_ends_or_is_slow() -> None:
    def queued() -> Trial:
        return requested(node(config=but(starts=1))).take(client(9, "b")).take(client(10, "a"))

    def slow(trial: Trial) -> None:
        trial.state.pending[NAME].begun -= limits.START_SHARE

    assert queued().take(expires("slot")).due("slot") == limits.ROOM_POLL
    for why in (expires("request"), both(slow, expires("slot"))):
        assert [request.name for request in queued().take(why).effects.broadcasts] == ["b"]


def test_node_that_made_an_offer_joins_that_attempt_for_its_own_client() -> None:
    trial = moment("p2", "CreateResponse").when().take(client(7))
    assert (trial.recipients(ms.CreateRequest), trial.first(ms.CreateRequest).attempt) == (
        ["p1"],
        FIRST,
    )
    assert trial.due("attempt") == limits.COORDINATOR_TIMEOUT
    assert trial.take(client(8, "other")).effects.broadcasts


def test_creation_attempts_rotate_through_the_eligible_coordinators() -> None:
    trial = requested(peer("p3", syncing=True), down("p4"))
    assert [next_attempt(trial).coordinator for _ in range(3)] == ["p2", "p5", "p1"]


def test_P10_next_attempt_exceeds_every_attempt_that_superseded_this_one() -> None:
    trial = requested()
    for higher in (7, 4):
        trial.take(comes("p1", ms.CreateSuperseded("myapp", "users", higher)))
    assert next_attempt(trial) == (8, "p2")


@pytest.mark.parametrize(
    ("attempt", "name", "answered", "released"),
    [
        (FIRST, "users", True, True),
        (LATER, "users", True, True),
        (Attempt(1, "p0"), "users", True, False),
        (EARLIER, "users", False, False),
        (FIRST, "other", False, False),
    ],
)
def test_creation_failure_does_not_end_a_later_attempt(
    attempt: Attempt, name: str, answered: bool, released: bool
) -> None:
    failed = ms.CreateFailed(attempt, "myapp", name, "insufficient-nodes", "")
    trial = requested().take(comes("p1", failed))
    assert answers(trial) == ({7: failed.problem, 8: failed.problem} if answered else {})
    assert (trial.due("request") is None) == answered
    assert ("offer released" in trial.emitted) == (trial.due("lease") is None) == released


def test_lookup_miss_is_sure_only_if_the_node_stores_no_creation_of_the_name() -> None:
    def notified(*changes: Change) -> Trial:
        return moment("p2", "CreateResponse").when(
            *changes, comes("p1", ms.LookupRequest("t", NAME))
        )

    stored = promised(FIRST, OTHER, FIRST)
    for why in (promised(FIRST), both(OTHER_DROPPED, stored)):
        assert notified(why).first(ms.LookupMiss).sure
    assert not notified(stored).first(ms.LookupMiss).sure
    assert not notified(SYNCING).emitted
    for record in (EXISTING, initial_record(OTHER)):
        assert notified(knows(record)).emitted == {"RecordUpdate"}
    two = notified(knows(EXISTING), knows(initial_record(THIRD)))
    assert two.recipients(ms.RecordUpdate) == ["p1", "p1"]


def test_name_is_unknown_when_most_nodes_are_sure_or_all_have_responded() -> None:
    def after(why: Change, **sure: bool) -> Trial:
        trial = looked_up()
        token = trial.first(ms.LookupRequest).token
        for sender, is_sure in sure.items():
            why(trial.take(comes(sender, ms.LookupMiss(token, is_sure))))
        return trial

    most = after(AS_IT_IS, p1=True, p3=True)
    assert (answers(most), most.due("inquiry")) == ({7: "no-such-database"}, None)
    assert not most.take(given(sender="p4")).emitted
    assert answers(after(AS_IT_IS, p1=False, p3=False, p4=False, p5=False))
    assert not answers(after(node(known=("p2", "p3", "p4", "p5")), p1=True, p3=True))
    few = after(down("p5"), p1=True, p3=False, p4=False)
    assert few.take(expires("inquiry")).recipients(ms.LookupRequest) == ["p3", "p4", "p5"]


def test_lookup_token_is_unique_per_process_and_request() -> None:
    trials = looked_up(), looked_up(node(process="next")), looked_up().take(given(request=8))
    assert len({trial.first(ms.LookupRequest).token for trial in trials}) == 3


def test_R23_lookup_needs_a_reachable_majority_and_waits_while_the_node_is_syncing() -> None:
    two = both(down("p4"), down("p5"))
    assert looked_up(two).emitted == {"LookupRequest"}
    assert answers(looked_up(two, down("p3"))) == {7: "members-unheard"}
    assert looked_up(two, down("p3")).due("inquiry") is None
    waits = looked_up(two, down("p3"), SYNCING)
    assert (waits.emitted, waits.due("inquiry")) == (set(), limits.INQUIRY_AGAIN)
    for time, over in ((limits.REQUEST_DEADLINE - 1, False), (1, True)):
        assert bool(answers(waits.take(given(now=plus(time)), expires("inquiry")))) == over


def test_lookup_limit_applies_per_application() -> None:
    trial = looked_up()
    for _ in range(limits.INQUIRIES):
        assert not answers(trial)
        trial.take(given(request=plus(1)))
    assert (trial.emitted, trial.first(fx.Answer).problem) == ({"Answer"}, "busy")
    assert trial.take(given(app="another")).emitted == {"LookupRequest"}


def test_record_answers_all_lookups_of_its_name_and_no_others() -> None:
    trial = looked_up().take(given(request=8)).take(given(request=9, name="other"))
    trial.take(
        comes("p3", ms.RecordUpdate(evolve(EXISTING, creation=evolve(OTHER, attempt=LATER))))
    )
    assert [route.request for route in actions(trial, fx.Route)] == [7, 8]


@pytest.mark.parametrize("shortage", ["busy", "max-databases"])
def test_clients_keep_waiting_if_other_nodes_have_no_room_for_a_creation(shortage: str) -> None:
    trial = requested().take(comes("p1", ms.CreateFailed(FIRST, "myapp", "users", shortage, "")))
    assert not answers(trial)
    assert trial.state.room_waits.keys() == {7, 8}
