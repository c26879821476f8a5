"""How a node measures its lag, and which starts count against its limit.

The node under test is p2. It is a member of four hibernating databases, and ``starts`` is 1. An
application that has no start under way for a client of this node may therefore have three.
"""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import LAG, LAG_INTERVAL, LAG_STEP, MILLISECOND
from protocol.local import overload
from protocol.wire import messages as ms
from tests.protocol.driver import ScriptedNode
from tests.protocol.membership.states import other_database
from tests.protocol.samples import DATABASE, EPOCH, member_rows, record
from tests.protocol.states import ready_node, serving_member

OTHERS = [other_database(number + 2) for number in range(limits.FOLLOWED_STARTS)]
FIRST = OTHERS[0].incarnation


def member_that_wakes_three_databases() -> ScriptedNode:
    stored = [row for database in (record(), *OTHERS) for row in member_rows(database)]
    node = ready_node("p2", *stored, starts=1)
    for database in OTHERS:
        node.receive(ms.WakeIntent(database.incarnation, EPOCH), sender="p1")
    return node


def lag_grows_to(node: ScriptedNode, lag: int, incarnation: str) -> None:
    """Let timers expire so late that the node's lag is exactly ``lag``. Queries keep one set."""
    while node.state.lag != lag:
        node.worker_reports_queries(incarnation)
        needed = node.state.lag + limits.LAG_OF * (lag - node.state.lag)
        node.now = (node.engine.deadline or 0) + min(needed, limits.LAG_COUNTED)
        node.step(ip.Tick)


def admits_a_wake(node: ScriptedNode) -> bool:
    return bool(node.client_requests().sent(ms.WakeIntent))


def test_further_queries_do_not_postpone_the_timer_that_measures_the_lag() -> None:
    """Under a steady load it would never expire."""
    node = serving_member("p2")
    node.worker_reports_queries()
    node.advance(LAG_INTERVAL - 1)

    node.worker_reports_queries()

    assert node.time_until("lag") == 1


@pytest.mark.parametrize(("lag", "factor"), [(LAG_STEP - 1, 1), (LAG_STEP, 2)])
def test_node_counts_as_lagging_exactly_when_its_timeouts_are_stretched(
    lag: int, factor: int
) -> None:
    node = serving_member("p2")

    lag_grows_to(node, lag, DATABASE)

    assert overload.stretched(node.state, 1) == factor
    assert overload.lags(node.state) == (factor > 1)


@pytest.mark.parametrize("one_fails", [False, True])
def test_wake_that_has_failed_no_longer_counts_against_the_limit(one_fails: bool) -> None:
    """That holds even before its rqlited has exited."""
    node = member_that_wakes_three_databases()
    for peer in ("p1", "p3") if one_fails else ():
        node.receive(ms.WakeRejected(FIRST), sender=peer)

    assert admits_a_wake(node) == one_fails


@pytest.mark.parametrize(
    ("early_by", "one_crashes", "admitted"),
    [
        pytest.param(1, False, False, id="during the cooldown"),
        pytest.param(0, False, True, id="after the cooldown"),
        pytest.param(1, True, True, id="one of them is not ready any more"),
    ],
)
def test_finished_starts_count_against_the_limit_of_an_overloaded_node_for_a_cooldown(
    early_by: int, one_crashes: bool, admitted: bool
) -> None:
    """Without pauses between starts, even a few would keep the node slow."""
    node = member_that_wakes_three_databases()
    lag_grows_to(node, LAG + MILLISECOND, FIRST)
    for database in OTHERS:
        node.rqlited_becomes_ready(database.incarnation)
    if one_crashes:
        node.rqlited_exits("crashed", FIRST)

    node.advance(limits.COOLDOWN_LAGS * MILLISECOND - early_by)

    assert admits_a_wake(node) == admitted


@pytest.mark.parametrize(
    ("waited", "lag", "rejected"),
    [
        pytest.param(limits.BURST, LAG, ["busy"], id="overload"),
        pytest.param(limits.BURST, LAG - 1, [], id="only slots are short"),
        pytest.param(0, LAG, [], id="burst"),
    ],
)
def test_request_behind_a_standing_queue_of_a_node_that_lags_is_rejected_early(
    waited: int, lag: int, rejected: list[str]
) -> None:
    """The queue stands if its oldest request has waited long, however new the others are."""
    stored = [row for database in (record(), *OTHERS) for row in member_rows(database)]
    node = ready_node("p2", *stored, max_databases=1)
    node.receive(ms.WakeIntent(FIRST, EPOCH), sender="p1")
    node.rqlited_becomes_ready(FIRST)
    node.client_requests()
    node.advance(waited)
    for _ in range(limits.STANDING_LENGTH - 1):
        node.client_requests()
    lag_grows_to(node, lag, FIRST)

    node.client_requests()

    answers = node.advance(limits.STANDING_WAIT + limits.ROOM_POLL).actions(fx.Answer)
    assert [answer.problem for answer in answers] == rejected
