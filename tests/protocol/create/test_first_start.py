"""A replica that is ``creating`` behaves like one that is ``waking``, and is reported like one."""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol.cluster import replica_status
from protocol.limits import SECOND
from protocol.report import views
from runtime.node.admin import health
from tests.protocol.solo import Solo

pytestmark = pytest.mark.parametrize("state", ["creating", "waking"])


def starting(state: str) -> tuple[Solo, int, fx.Start]:
    """A node whose rqlited is not ready yet, the request that waits for it, and its start."""
    solo = Solo() if state == "creating" else Solo().asleep()
    solo.hold = {fx.Start}
    request = solo.query()
    assert solo.db.state == state
    return solo, request, solo.release(fx.Start)


def findings(solo: Solo) -> list[str]:
    return [finding.summary for finding in views.node(solo.node.state, solo.now).advice]


def test_R62_starting_replica_counts_as_awake_in_status_and_metrics(state: str) -> None:
    solo, _, _ = starting(state)
    assert (solo.db.process, solo.db.waiting, solo.db.open) == ("starting", 1, False)
    gauges = health.of_cluster(solo.node.state, solo.now)
    assert (gauges["replicas_awake"], gauges["databases_without_quorum"]) == (1, 0)
    assert views.names(solo.node.state, "myapp")[0] == ("users",)
    assert findings(solo) == findings(Solo().awake())
    reported = replica_status.of(solo.node.state.replicas[solo.db.incarnation])
    assert reported.state in replica_status.RUNNING


def test_clients_wait_until_a_starting_replica_serves(state: str) -> None:
    solo, first, start = starting(state)
    second = solo.query()
    assert not {first, second} & solo.answers.keys()
    solo.ready(start)
    assert [solo.answers[request].problem for request in (first, second)] == [None, None]
    assert solo.db.state == "active"
    assert ("woken" in solo.events()) == (state == "waking"), "the metrics time the two apart"


def test_client_and_the_status_get_the_cause_of_a_failure(state: str) -> None:
    solo, request, start = starting(state)
    solo.exited(start.incarnation, start.run, "binary_missing", "no such file")
    assert "no such file" in solo.answers[request].detail
    assert findings(solo) == ["myapp/users: binary_missing: no such file"]


def test_start_that_hangs_ends_in_an_error_and_the_next_one_serves(state: str) -> None:
    solo, request, _ = starting(state)
    solo.hold = set()
    solo.wait(solo.config.wake_deadline + SECOND)
    assert solo.answers[request].problem == "wake-timeout"
    solo.wait(60 * SECOND)
    solo.awake()


def test_R8_starting_replica_can_be_dropped_and_a_waiting_write_recreates_it(state: str) -> None:
    solo, request, start = starting(state)
    solo.hold = set()
    solo.step(ip.DropDatabase, request=-1, incarnation=start.incarnation)
    assert [solo.answers[number].problem for number in (-1, request)] == [None, None]
    assert start.incarnation not in solo.node.state.replicas
    assert (solo.db.state, solo.node.state.load()) == ("active", 1)
