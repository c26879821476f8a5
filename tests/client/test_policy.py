"""The client's retry policy decides which requests are sent again, to which gateway, and for how
long. These tests use no socket: they feed scripted responses to the policy."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import define, field

from tests.client.answers import problem, written
from torpor import (
    Conflict,
    MayHaveCommitted,
    ServerFailed,
    SQLError,
    Timeout,
    TorporError,
    Unauthorized,
    Unavailable,
    Unreachable,
    calls,
)
from torpor.calls import Call
from torpor.policy import (
    AVOIDED,
    Answered,
    Failed,
    Gateways,
    Pause,
    Rested,
    Send,
    conversation,
)
from torpor.routes import LEADER, NODE, RECHECK_S
from torpor.sockets import SILENT_S

ONE, TWO = "http://one:1", "http://two:2"

READ = calls.query("users", "SELECT 1", None, None, None)
WRITE = calls.execute("users", "DELETE FROM t", None, idempotency_key=False)
KEYED = calls.execute("users", "DELETE FROM t", None, idempotency_key="k")

ROWS = b'{"columns":["1"],"types":["integer"],"rows":[[1]],"count":1}'

# What can become of one request: a function of the time at which it ends.


def rows(now: float) -> Answered:
    return Answered(now, 200, {}, ROWS)


def done(now: float) -> Answered:
    return Answered(now, 200, {}, written(1))


def unsent(now: float) -> Failed:
    return Failed(now, sent=False, why="nobody listens")


def broken(now: float) -> Failed:
    return Failed(now, sent=True, why="the connection ended")


def late(now: float) -> Failed:
    return Failed(now, sent=True, why="no answer", late=True)


def silent(now: float) -> Failed:
    return broken(now + SILENT_S)


def says(
    kind: str, status: int = 503, *, unsure: bool = False, retry_after: str | None = None
) -> Any:
    headers = {} if retry_after is None else {b"retry-after": retry_after.encode()}
    return lambda now: Answered(now, status, headers, problem(kind, status, unsure=unsure))


@define
class Played:
    """The record of one call: the gateways that it was ``sent`` to, the lengths of its ``pauses``,
    and its outcome."""

    sent: list[str] = field(factory=list)
    pauses: list[float] = field(factory=list)
    value: Any = None
    error: TorporError | None = None


def play(
    call: Call[Any],
    *outcomes: Any,
    gateways: Gateways | None = None,
    now: float = 100.0,
    takes: float = 0.01,
    timeout: float = 30.0,
    retry_timeout: float = 5.0,
) -> Played:
    """The conversation with these outcomes, the last of which repeats for ever. Each request takes
    ``takes`` seconds."""
    played = Played()
    left = list(outcomes)
    gateways = gateways or Gateways([ONE, TWO])
    exchange = conversation(
        call, gateways, now=now, timeout=timeout, retry_timeout=retry_timeout, chance=0.5
    )
    try:
        step = next(exchange)
        while True:
            if isinstance(step, Pause):
                played.pauses.append(step.seconds)
                now += step.seconds
                step = exchange.send(Rested(now))
                continue
            assert isinstance(step, Send)
            assert step.timeout > 0
            played.sent.append(step.peer)
            outcome = (left.pop(0) if len(left) > 1 else left[0])(now + takes)
            now = outcome.now
            step = exchange.send(outcome)
    except StopIteration as end:
        played.value = end.value
    except TorporError as error:
        played.error = error
    return played


def test_successful_response_is_returned_without_a_retry() -> None:
    played = play(READ, rows)
    assert played.sent == [ONE]
    assert played.value.rows == ((1,),)


@pytest.mark.parametrize("call", [READ, WRITE, KEYED], ids=["read", "write", "keyed"])
@pytest.mark.parametrize(
    "nothing_done",
    [unsent, says("stopping"), says("busy"), says("unavailable"), says("not-a-member")],
)
def test_request_that_certainly_did_not_run_is_sent_to_the_next_gateway(
    call: Call[Any], nothing_done: Any
) -> None:
    played = play(call, nothing_done, rows if call is READ else done)
    assert played.sent == [ONE, TWO]
    assert played.error is None


UNCLEAR = [
    broken,
    says("may-have-committed", unsure=True),
    says("query-timeout", 504, unsure=True),
    lambda now: Answered(now, 502, {}, b"<html>bad gateway</html>"),
]


@pytest.mark.parametrize(
    "unclear", UNCLEAR, ids=["broken", "reported", "reported timeout", "proxy"]
)
def test_write_with_unknown_outcome_is_not_retried_without_an_idempotency_key(unclear: Any) -> None:
    played = play(WRITE, unclear, done)
    assert played.sent == [ONE]
    assert isinstance(played.error, MayHaveCommitted)
    assert played.error.may_have_committed


@pytest.mark.parametrize(
    "unclear", UNCLEAR, ids=["broken", "reported", "reported timeout", "proxy"]
)
def test_write_with_unknown_outcome_is_retried_with_an_idempotency_key(unclear: Any) -> None:
    played = play(KEYED, unclear, done)
    assert played.sent == [ONE, TWO]
    assert played.value.rows_affected == 1


def test_a_read_is_sent_again_after_a_broken_connection() -> None:
    assert play(READ, broken, rows).sent == [ONE, TWO]


@pytest.mark.parametrize(
    "last", [unsent, says("stopping"), says("unauthorized", 401), says("sql-error", 400)]
)
def test_unknown_outcome_of_an_earlier_attempt_is_reported_after_the_last_attempt_fails(
    last: Any,
) -> None:
    """The first attempt may have committed, whatever error a later attempt gets."""
    played = play(KEYED, broken, last)
    assert isinstance(played.error, MayHaveCommitted)
    assert played.error.idempotency_key == "k"


def test_write_that_times_out_raises_may_have_committed_with_its_key() -> None:
    played = play(KEYED, late)
    assert played.sent == [ONE]
    assert isinstance(played.error, MayHaveCommitted)
    assert played.error.type == "timeout"
    assert played.error.idempotency_key == "k"


def test_read_that_times_out_raises_timeout() -> None:
    assert isinstance(play(READ, late).error, Timeout)


@pytest.mark.parametrize(
    ("final", "expected"),
    [
        (says("sql-error", 400), SQLError),
        (says("unauthorized", 401), Unauthorized),
        (says("internal-error", 500), ServerFailed),
        (says("wake-timeout", 504), Timeout),
        (says("insufficient-nodes"), Unavailable),
        (says("of-a-newer-gateway"), Unavailable),
        (lambda now: Answered(now, 404, {}, b"<html>"), TorporError),
        (lambda now: Answered(now, 200, {}, b"<html>"), TorporError),
        (lambda now: Answered(now, 200, {}, b"{}"), TorporError),
        (lambda now: Answered(now, 500, {}, b"[]"), TorporError),
    ],
)
def test_permanent_error_is_not_retried(final: Any, expected: type[TorporError]) -> None:
    played = play(READ, final)
    assert played.sent == [ONE]
    assert isinstance(played.error, expected)
    assert not played.error.may_have_committed


def test_unparsable_success_response_to_a_write_raises_may_have_committed() -> None:
    assert isinstance(
        play(WRITE, lambda now: Answered(now, 200, {}, b"<html>")).error, MayHaveCommitted
    )


def test_retries_cycle_through_all_gateways_with_backoff_until_the_retry_timeout() -> None:
    played = play(WRITE, unsent, retry_timeout=5.0)
    assert isinstance(played.error, Unreachable)
    assert played.sent == [ONE, TWO] * (len(played.pauses) + 1)
    assert sum(played.pauses) + 0.01 * len(played.sent) <= 5.0
    assert played.pauses == sorted(played.pauses)


def test_without_a_retry_timeout_each_gateway_is_tried_once() -> None:
    played = play(WRITE, unsent, retry_timeout=0)
    assert played.sent == [ONE, TWO]
    assert played.pauses == []


@pytest.mark.parametrize("vague", [unsent, broken, says("stopping")])
def test_the_error_is_the_most_informative_one_whichever_gateway_was_last(vague: Any) -> None:
    for outcomes in ((says("busy"), vague), (vague, says("busy"))):
        error = play(READ, *outcomes, retry_timeout=0).error
        assert error is not None
        assert error.type == "busy"


def test_no_attempt_starts_after_the_total_timeout() -> None:
    played = play(READ, broken, takes=8.0, timeout=10.0, retry_timeout=60.0)
    assert played.sent == [ONE, TWO]
    assert isinstance(played.error, Timeout)


def test_backoff_follows_the_retry_after_header() -> None:
    played = play(READ, says("busy", retry_after="2"), retry_timeout=5.0)
    assert played.pauses == [2.0, 2.0]
    played = play(
        READ, says("busy", retry_after="Wed, 21 Oct 2026 07:28:00 GMT"), retry_timeout=0.2
    )
    assert played.error is not None
    assert played.error.retry_after is None


def test_the_gateway_that_answered_is_tried_first_and_one_that_failed_last() -> None:
    gateways = Gateways([ONE, TWO])
    assert play(READ, unsent, rows, gateways=gateways).sent == [ONE, TWO]
    assert play(READ, rows, gateways=gateways, now=100.1).sent == [TWO]
    assert gateways.order(100.1) == [TWO, ONE]
    assert play(READ, unsent, rows, gateways=gateways, now=100.0 + AVOIDED + 1).sent == [TWO, ONE]


def test_wait_for_a_silent_gateway_leaves_the_others_their_retry_timeout() -> None:
    played = play(READ, silent, says("unavailable"), says("unavailable"), rows)
    assert played.sent == [ONE, TWO, TWO, TWO]
    assert played.error is None


def test_silent_gateway_is_left_out_of_retries_even_an_hour_later() -> None:
    gateways = Gateways([ONE, TWO])
    assert isinstance(play(WRITE, silent, gateways=gateways).error, MayHaveCommitted)
    assert play(READ, says("busy"), rows, gateways=gateways, now=3700.0).sent == [TWO, TWO]


@pytest.mark.parametrize("failure", [unsent, says("unavailable")])
def test_silent_gateway_is_tried_before_a_call_fails(failure: Any) -> None:
    gateways = Gateways([ONE, TWO])
    play(READ, silent, rows, gateways=gateways)
    assert play(READ, failure, gateways=gateways, now=200.0).sent.count(ONE) >= 1


THREE = "http://three:3"


def from_node(node: bytes, leader: bytes) -> Any:
    return lambda now: Answered(now, 200, {NODE: node, LEADER: leader}, ROWS)


def led_by_two() -> Gateways:
    """Return gateways whose usual one is ONE, and which have learned that TWO leads ``users``."""
    gateways = Gateways([ONE, TWO])
    assert play(READ, from_node(b"1", b"2"), gateways=gateways).sent == [ONE]
    assert play(READ, from_node(b"2", b"2"), gateways=gateways).sent == [TWO]
    return gateways


def test_only_statements_of_a_database_go_to_its_leader() -> None:
    gateways = led_by_two()
    assert play(WRITE, done, gateways=gateways).sent == [TWO]
    elsewhere = calls.query("others", "SELECT 1", None, None)
    any_replica = calls.query("users", "SELECT 1", None, "none")
    for call in (elsewhere, any_replica, calls.info("users")):
        assert play(call, rows, gateways=gateways).sent == [ONE]


def test_leader_without_an_address_is_searched_only_once_in_a_while() -> None:
    gateways = Gateways([ONE, TWO, THREE])
    sent = [
        play(READ, from_node(node, b"4"), gateways=gateways).sent
        for node in (b"1", b"2", b"3", b"1", b"1")
    ]
    assert sent == [[ONE], [TWO], [THREE], [ONE], [ONE]]
    later = 101.0 + RECHECK_S
    play(READ, from_node(b"1", b"4"), gateways=gateways, now=later)
    assert play(READ, from_node(b"4", b"4"), gateways=gateways, now=later).sent == [TWO]
    assert play(READ, rows, gateways=gateways, now=later).sent == [TWO]


def test_leader_that_cannot_be_reached_is_not_preferred_for_a_while() -> None:
    gateways = led_by_two()
    assert play(WRITE, unsent, done, gateways=gateways).sent == [TWO, ONE]
    assert play(READ, rows, gateways=gateways, now=99.0 + RECHECK_S).sent == [ONE]
    assert play(READ, rows, gateways=gateways, now=101.0 + RECHECK_S).sent == [TWO]


def test_silent_leader_is_not_preferred() -> None:
    gateways = led_by_two()
    assert play(READ, silent, rows, gateways=gateways).sent == [TWO, ONE]
    for _ in range(2):
        assert play(READ, rows, gateways=gateways, now=3700.0).sent == [ONE]


def test_usual_gateway_decides_about_a_key_that_the_leader_does_not_know() -> None:
    unknown = says("unauthorized", 401)
    assert play(WRITE, unknown, done, gateways=led_by_two()).error is None
    played = play(WRITE, unknown, gateways=led_by_two())
    assert played.sent == [TWO, ONE]
    assert isinstance(played.error, Unauthorized)


@pytest.mark.parametrize("outcome", [broken, lambda now: Answered(now, 500, {}, b"<html>")])
def test_write_that_is_in_doubt_at_the_leader_is_not_sent_again(outcome: Any) -> None:
    played = play(WRITE, outcome, gateways=led_by_two())
    assert played.sent == [TWO]
    assert isinstance(played.error, MayHaveCommitted)


def test_writes_leave_a_dead_leader_for_which_a_proxy_responds() -> None:
    gateways = led_by_two()
    played = play(WRITE, lambda now: Answered(now, 503, {}, b"<html>"), gateways=gateways)
    assert isinstance(played.error, MayHaveCommitted)
    assert play(WRITE, done, gateways=gateways).sent == [ONE]


def test_write_that_cannot_be_repeated_does_not_search_for_the_leader() -> None:
    gateways = Gateways([ONE, TWO])
    play(READ, from_node(b"1", b"2"), gateways=gateways)
    assert play(WRITE, done, gateways=gateways).sent == [ONE]
    assert play(KEYED, done, gateways=gateways).sent == [TWO]


@pytest.mark.parametrize(
    "peers", ["http://one:1", [], ["one:8080"], ["ftp://one"], ["http://one:x"]]
)
def test_invalid_gateway_addresses_are_rejected(peers: Any) -> None:
    with pytest.raises(ValueError, match="gateway"):
        Gateways(peers)


@pytest.mark.parametrize(("unsure", "expected"), [(False, Conflict), (True, MayHaveCommitted)])
def test_transaction_gone_reports_the_outcome_of_earlier_tries(
    unsure: bool, expected: type[TorporError]
) -> None:
    commit = calls.session_step(
        "users", ["COMMIT"], state={}, session="token", number=2, consistency=None, commits=True
    )
    played = play(commit, broken, says("transaction-gone", 410, unsure=unsure))
    assert type(played.error) is expected
