"""Spare slots, the shares of applications, and the starts that yield their slots.

The node under test is p3, and p1 leads its databases. ``tests/protocol/serve/test_room_rules.py``
has the order of starts and of evictions. Half of the slots are spare or reserved here, so that a
test needs only a few databases.
"""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire.records import Attempt, Preference, Record
from tests.protocol.driver import Output, ScriptedNode
from tests.protocol.replica.states import node_begins_to_lag
from tests.protocol.samples import DATABASE, EPOCH, member, member_rows, record
from tests.protocol.states import ready_node, serving_member

FIRST = DATABASE
SECOND = "s2-2-00"
THIRD = "s2-3-00"


def database(incarnation: str, **fields: Any) -> Record:
    return record(incarnation=incarnation, name=f"db{incarnation[3]}", **fields)


def member_of(*incarnations: str, other_app: str = "", **settings: Any) -> ScriptedNode:
    """Return a member of these hibernating databases, of which ``other_app`` is not myapp's."""
    records = [database(key, app="other" if key == other_app else "myapp") for key in incarnations]
    return ready_node("p3", *(row for stored in records for row in member_rows(stored)), **settings)


def wake(node: ScriptedNode, incarnation: str) -> Output:
    return node.receive(ms.WakeIntent(incarnation, EPOCH), sender="p1")


def others_serve(node: ScriptedNode, incarnation: str) -> Output:
    asleep = node.state.records[incarnation]
    version = asleep.version._replace(epoch=EPOCH + 2)
    awake = evolve(asleep, phase="active", version=version)
    return node.receive(ms.RecordUpdate(awake), sender="p1")


def serve(node: ScriptedNode, *incarnations: str) -> None:
    for incarnation in incarnations:
        assert wake(node, incarnation).actions(fx.Start)
        leader = member("p1").node_id(incarnation)
        node.rqlited_reports(ip.LeaderChanged, incarnation, leader=leader)
        node.rqlited_becomes_ready(incarnation)
        others_serve(node, incarnation)


def evicted(effects: Output) -> list[str]:
    return [
        message.incarnation
        for recipient, message in effects.messages
        if isinstance(message, ms.SleepRequest) and recipient == "p1"
    ]


# --- slots ----------------------------------------------------------------------------------------


def test_client_of_a_full_node_evicts_a_database_of_another_application() -> None:
    """Its own application has none that it could evict."""
    node = member_of(FIRST, SECOND, other_app=FIRST, max_databases=1)
    serve(node, FIRST)
    node.advance(limits.LEAST_AWAKE)

    assert evicted(node.client_requests("db2") + node.advance(0)) == [FIRST]


def test_starts_that_other_nodes_have_admitted_have_a_limit_too() -> None:
    """Each node admits its own, and together they could start hundreds on this one."""
    databases = [f"s2-{number}-00" for number in range(1, limits.FOLLOWED_STARTS + 2)]
    node = member_of(*databases, starts=1)

    effects = sum((wake(node, incarnation) for incarnation in databases), Output())

    assert len(effects.actions(fx.Start)) == limits.FOLLOWED_STARTS


@pytest.mark.parametrize("other_app", [THIRD, ""], ids=["two applications", "one application"])
def test_application_evicts_its_own_database_instead_of_taking_the_slot_of_another(
    monkeypatch: pytest.MonkeyPatch, other_app: str
) -> None:
    """A slot is reserved only if another application has a database that could use it."""
    monkeypatch.setattr(limits, "KEPT_PART", 2)
    node = member_of(FIRST, SECOND, THIRD, other_app=other_app, max_databases=2)
    serve(node, FIRST)
    node.advance(limits.LEAST_AWAKE)

    effects = wake(node, SECOND)

    assert evicted(effects) == ([FIRST] if other_app else [])
    assert bool(effects.actions(fx.Start)) != bool(other_app)
    assert bool(wake(node, THIRD).actions(fx.Start)) == bool(other_app)


@pytest.mark.parametrize(
    ("uptime", "sleep_after", "offers"),
    [(0, -1, True), (0, 0, False), (limits.MIN_HEALTHY_UPTIME, -1, False)],
    ids=["just started", "never sleeps", "in use for a while"],
)
def test_full_node_offers_the_slot_of_a_busy_database_only_if_that_may_soon_be_idle(
    uptime: int, sleep_after: int, offers: bool
) -> None:
    """Most wakes are for one query. A new database that got no slot would lack this member."""
    stored = record(phase="active", preference=Preference(sleep_after=sleep_after))
    node = ready_node("p3", *member_rows(stored), max_databases=1)
    node.client_requests()
    node.rqlited_becomes_ready()
    node.worker_reports_queries(in_flight=1)
    node.advance(uptime)

    effects = node.receive(ms.CreateRequest(Attempt(1, "p1"), "myapp", "new", 3), sender="p1")

    assert (effects.sent_one(ms.CreateResponse).offer is not None) == offers


# --- a deadlock between full nodes ----------------------------------------------------------------


def terminated(effects: Output) -> list[str]:
    return [action.incarnation for action in effects.actions(fx.Terminate)]


def test_latest_stalled_wake_yields_its_slot_to_a_database_that_is_awake_elsewhere() -> None:
    """That database holds the slots that the wakes need on the other nodes, and cannot hibernate
    before it has run here. One slot is enough, so the other wake goes on."""
    node = member_of(FIRST, SECOND, THIRD, max_databases=2)
    wake(node, FIRST)
    wake(node, SECOND)
    others_serve(node, THIRD)

    assert not terminated(node.advance(limits.START_SHARE - 1))
    assert terminated(node.advance(2 * limits.ROOM_POLL)) == [SECOND]

    node.rqlited_exits("stopped", SECOND)
    assert node.advance(limits.RESTART_BACKOFF).action(fx.Start).incarnation == THIRD


def test_wake_that_has_timed_out_before_keeps_its_slot() -> None:
    """It may be replaying a long log, and would never get to its end."""
    node = member_of(FIRST, SECOND, max_databases=1)
    wake(node, FIRST)
    node.advance(node.config.wake_deadline)
    node.rqlited_exits("stopped")
    assert wake(node, FIRST).actions(fx.Start)

    others_serve(node, SECOND)

    assert not terminated(node.advance(limits.START_SHARE + limits.ROOM_POLL))


@pytest.mark.parametrize("are_active", [False, True])
def test_start_does_not_yield_its_slot_to_an_equal_one(are_active: bool) -> None:
    """The two would take the slot from each other for ever."""
    node = member_of(FIRST, SECOND, max_databases=1)
    for incarnation in (FIRST, SECOND):
        if are_active:
            others_serve(node, incarnation)
        else:
            wake(node, incarnation)

    assert not terminated(node.advance(limits.START_SHARE + limits.ROOM_POLL))


# --- spare slots ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("databases", "expected"),
    [((FIRST, SECOND, THIRD), [FIRST]), ((FIRST, SECOND), [])],
    ids=["more databases than slots", "a slot for each"],
)
def test_node_frees_a_spare_slot_from_a_database_that_is_not_in_regular_use(
    monkeypatch: pytest.MonkeyPatch, databases: tuple[str, ...], expected: list[str]
) -> None:
    """The next wake then need not wait for a hibernation. No client waits yet, so an earlier or a
    second eviction would only cause a needless wake."""
    monkeypatch.setattr(limits, "SPARE_PART", 2)
    node = member_of(*databases, max_databases=2)
    serve(node, FIRST, SECOND)

    assert not evicted(node.advance(limits.SPARE_IDLE - 1))
    assert evicted(node.advance(2 * limits.SPARE_POLL)) == expected


# --- idle times -----------------------------------------------------------------------------------


def test_request_for_a_spare_slot_does_not_weaken_an_operators_order_to_sleep() -> None:
    """The order holds although the database was used a moment ago."""
    node = serving_member("p3")
    node.receive(ms.SleepRequest(DATABASE, 0), sender="p4")

    node.receive(ms.SleepRequest(DATABASE, limits.SPARE_IDLE), sender="p1")
    node.probe_returns()

    assert node.replica.state == "idle"


@pytest.mark.parametrize(
    ("lags", "is_paused", "state"),
    [(True, True, "active"), (True, False, "idle"), (False, True, "idle")],
)
def test_node_that_lags_puts_off_the_sleep_of_a_paused_database(
    lags: bool, is_paused: bool, state: str
) -> None:
    """A hibernation takes CPU time, and a paused database takes none."""
    node = member_of(FIRST, SECOND, hibernation_timeout=limits.LEAST_AWAKE)
    serve(node, FIRST, SECOND)
    node.rqlited_reports(ip.UsageChanged, in_use=not is_paused)
    node.advance(limits.LEAST_AWAKE)
    if lags:
        node_begins_to_lag(node, SECOND)

    node.probe_returns()

    assert node.replica.state == state
