"""Which start goes first, and which database is evicted to free a slot.

The node under test is usually p3. It has replicas of five databases, whose other members are p2 and
the leader p1. ``blog`` and ``shop`` are awake, while ``users``, ``orders`` and ``notes`` hibernate.
A node has ``max_databases`` *slots* for awake databases, and *evicts* one by sending its members a
``SleepRequest``. The setting ``starts`` limits how many rqlited processes start at a time.

A start has a client if a local request or another node's ``WakeIntent`` has caused it. It has none
if the node has only learned from a record that the other members run the database.
"""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.wire import messages as ms
from protocol.wire.records import Attempt, Preference, Record, Stamp
from tests.protocol.driver import Output, ScriptedNode
from tests.protocol.samples import DATABASE, EPOCH, member, member_rows, record, store_id
from tests.protocol.states import hibernating_member, ready_node, serving_member

HOUR = 3600 * SECOND
USERS = DATABASE
ORDERS = "s2-2-00"
NOTES = "s2-3-00"
BLOG = "s2-4-00"
SHOP = "s2-5-00"
NAMES = {USERS: "users", ORDERS: "orders", NOTES: "notes", BLOG: "blog", SHOP: "shop"}


def hibernating_record(incarnation: str, epoch: int = EPOCH) -> Record:
    return record(incarnation=incarnation, name=NAMES[incarnation], epoch=epoch)


def active_record(incarnation: str) -> Record:
    """Return the record that the members write after they have woken the database."""
    return evolve(hibernating_record(incarnation, EPOCH + 2), phase="active")


def node_with_two_unused_databases(**settings: Any) -> ScriptedNode:
    """Return p3. ``blog`` and ``shop`` have been unused just long enough to be evicted."""
    stored = [row for database in NAMES for row in member_rows(hibernating_record(database))]
    node = ready_node("p3", *stored, **settings)
    for database in (BLOG, SHOP):
        node.receive(ms.WakeIntent(database, EPOCH), sender="p1")
        node.rqlited_reports(ip.LeaderChanged, database, leader=member("p1").node_id(database))
        node.rqlited_becomes_ready(database)
        node.receive(ms.RecordUpdate(active_record(database)), sender="p1")
    node.advance(limits.LEAST_AWAKE)
    return node


def full_node_that_can_evict_only_shop(**settings: Any) -> ScriptedNode:
    """Return p3 with two slots. ``shop`` is unused, while a long query runs in ``blog``."""
    node = node_with_two_unused_databases(max_databases=2, **settings)
    node.worker_reports_queries(BLOG, in_flight=1)
    node.advance(limits.LEAST_AWAKE)
    return node


def full_node_on_which_shop_is_stopping() -> ScriptedNode:
    """Return p3 with two slots. ``blog`` is unused. ``shop`` hibernates in ``EPOCH + 3``, and its
    rqlited has got SIGTERM."""
    node = node_with_two_unused_databases(max_databases=2)
    node.receive(ms.RecordUpdate(hibernating_record(SHOP, EPOCH + 3)), sender="p1")
    assert node.worker_acks_gate(SHOP).actions(fx.Terminate)
    return node


def evicted(effects: Output) -> list[str]:
    """Return the databases whose sleep the node has requested from their leader."""
    return [
        message.incarnation
        for recipient, message in effects.messages
        if isinstance(message, ms.SleepRequest) and recipient == "p1"
    ]


def started(effects: Output) -> list[str]:
    return [start.incarnation for start in effects.actions(fx.Start)]


# --- a local client on a full node ----------------------------------------------------------------


def test_clients_of_a_full_node_wait_while_it_evicts_an_unused_database() -> None:
    """Another member may still veto that sleep, so no wake counts on the slot yet."""
    node = full_node_that_can_evict_only_shop()

    effects = node.client_requests("users") + node.client_requests("orders")

    assert not effects.sent(ms.WakeIntent)
    assert evicted(effects) == [SHOP]
    first, second = effects.actions(fx.ExtendWake)
    assert first.shortage == second.shortage == "max-databases"
    assert second.detail.startswith("max_databases")


def test_full_node_evicts_a_database_that_is_already_idle() -> None:
    """It is idle only on this node, and keeps its slot until the other members are idle too."""
    node = full_node_that_can_evict_only_shop(hibernation_timeout=2 * limits.LEAST_AWAKE)
    node.probe_returns(SHOP)
    assert node.state.replicas[SHOP].state == "idle"

    effects = node.client_requests("users") + node.advance(0)

    assert not effects.sent(ms.WakeIntent)
    assert evicted(effects) == [SHOP]


@pytest.mark.parametrize(
    ("elapsed", "expected"),
    [(limits.SLEEP_REQUEST_TTL - 1, []), (limits.SLEEP_REQUEST_TTL, [SHOP])],
    ids=["still valid", "expired"],
)
def test_database_is_evicted_again_only_after_the_earlier_request_has_expired(
    elapsed: int, expected: list[str]
) -> None:
    """While p1's request is valid, the database is already about to give up its slot."""
    node = full_node_that_can_evict_only_shop()
    node.receive(ms.SleepRequest(SHOP, idle=limits.LEAST_AWAKE), sender="p1")
    node.advance(elapsed)

    effects = node.client_requests("users") + node.advance(0)

    assert not effects.sent(ms.WakeIntent)
    assert evicted(effects) == expected


@pytest.mark.parametrize(
    ("unused_for", "in_flight", "expected"),
    [
        pytest.param(limits.LEAST_AWAKE, 0, [SHOP], id="unused for long enough"),
        pytest.param(limits.LEAST_AWAKE - 1, 0, [], id="used too recently"),
        pytest.param(limits.LEAST_AWAKE, 1, [], id="a query of one worker still runs"),
    ],
)
def test_database_is_evicted_only_if_no_worker_has_used_it_lately(
    unused_for: int, in_flight: int, expected: list[str]
) -> None:
    """A sleep must not cut off a query, and a database that is in use would be woken again."""
    node = full_node_that_can_evict_only_shop()
    node.step(ip.WorkerJoined, worker=2)
    node.worker_reports_queries(SHOP, worker=1, in_flight=0)
    node.worker_reports_queries(SHOP, worker=2, in_flight=in_flight)
    node.advance(unused_for)

    effects = node.client_requests("users") + node.advance(0)

    assert not effects.sent(ms.WakeIntent)
    assert evicted(effects) == expected


def test_database_that_is_restarting_after_a_crash_is_not_evicted() -> None:
    """Only a member that serves can vote for a sleep."""
    node = full_node_that_can_evict_only_shop()
    node.rqlited_exits("crashed", SHOP)

    effects = node.client_requests("users") + node.advance(0)

    assert effects.action(fx.ExtendWake).shortage == "max-databases"
    assert evicted(effects) == []


def test_database_whose_rqlited_stops_for_a_restart_is_not_evicted() -> None:
    """The record gives this member another Raft node id, so its rqlited restarts. It keeps its
    slot, and cannot vote for a sleep meanwhile."""
    node = full_node_that_can_evict_only_shop()
    members = (member("p1"), member("p2"), member("p3", join=3))
    newer = evolve(hibernating_record(SHOP, 9), phase="active", stamp=Stamp(1, 9, 0))
    node.receive(ms.RecordUpdate(evolve(newer, members=members)), sender="p1")

    effects = node.client_requests("users") + node.advance(0)

    assert effects.action(fx.ExtendWake).shortage == "max-databases"
    assert evicted(effects) == []


def test_database_that_never_hibernates_is_not_evicted() -> None:
    """An operator has set its timeout to 0, which keeps it awake even on a full node."""
    node = full_node_that_can_evict_only_shop()
    node.step(ip.SetPreference, request=-1, incarnation=SHOP, sleep_after=0, replicas=0)

    effects = node.client_requests("users") + node.advance(0)

    assert effects.action(fx.ExtendWake).shortage == "max-databases"
    assert evicted(effects) == []


def test_slot_of_a_stopping_database_admits_one_wake() -> None:
    """The sleep of ``shop`` is committed, so the first client can count on its slot. That client's
    queued start then occupies the slot, so the second client has to wait."""
    node = full_node_on_which_shop_is_stopping()

    first = node.client_requests("users")
    second = node.client_requests("orders")

    assert first.sent_one(ms.WakeIntent).incarnation == USERS
    assert not second.sent(ms.WakeIntent)
    assert second.action(fx.ExtendWake).shortage == "max-databases"
    assert evicted(first + second) == []


def test_stopping_database_that_was_woken_again_keeps_its_slot() -> None:
    """It restarts as soon as its rqlited has exited, so the client needs another slot."""
    node = full_node_on_which_shop_is_stopping()
    node.receive(ms.WakeIntent(SHOP, EPOCH + 3), sender="p1")

    effects = node.client_requests("users") + node.advance(0)

    assert not effects.sent(ms.WakeIntent)
    assert evicted(effects) == [BLOG]


def test_R68_stopping_database_is_woken_although_another_start_waits_for_its_slot() -> None:
    """Its rqlited has not exited yet, so it still holds the slot and needs no admission."""
    node = full_node_on_which_shop_is_stopping()
    node.receive(ms.WakeIntent(USERS, EPOCH), sender="p1")

    effects = node.client_requests("shop")

    assert effects.sent_one(ms.WakeIntent).incarnation == SHOP


def test_R68_node_that_is_being_decommissioned_still_wakes_its_databases() -> None:
    """It takes no new replicas, but maintenance must fail no query."""
    node = hibernating_member("p3")
    node.receive(ms.DecommissionOrder(begin=True), sender="p1")
    assert node.state.decommissioning

    assert node.client_requests().sent(ms.WakeIntent)


# --- starts that wait for a slot ------------------------------------------------------------------


@pytest.mark.parametrize(
    ("used_first", "used_last"), [(BLOG, SHOP), (SHOP, BLOG)], ids=["blog first", "shop first"]
)
def test_eviction_targets_the_longest_unused_database_and_then_the_next(
    used_first: str, used_last: str
) -> None:
    """One slot needs one eviction. If that request expires without a sleep, the database is
    probably in use on another node, so another one is tried."""
    node = node_with_two_unused_databases(max_databases=2)
    node.worker_reports_queries(used_last)
    node.advance(limits.LEAST_AWAKE)

    at_the_intent = node.receive(ms.WakeIntent(USERS, EPOCH), sender="p1")
    while_valid = node.advance(limits.SLEEP_REQUEST_TTL - 1)
    at_the_expiry = node.advance(1)

    assert at_the_intent.sent_one(ms.SleepRequest) == ms.SleepRequest(
        used_first, idle=limits.LEAST_AWAKE
    )
    assert at_the_intent.recipients(ms.SleepRequest) == ["p1", "p2"]
    assert "eviction requested" in at_the_intent.logged
    assert evicted(while_valid) == []
    assert evicted(at_the_expiry) == [used_last]


def test_node_searches_for_a_database_to_evict_only_at_intervals() -> None:
    """The search is too slow to run in every step. So ``shop``, which becomes evictable just after
    one search, is found by the next."""
    node = full_node_that_can_evict_only_shop()
    node.worker_reports_queries(SHOP)
    node.advance(limits.LEAST_AWAKE - 1)
    node.receive(ms.WakeIntent(USERS, EPOCH), sender="p1")

    between_searches = node.advance(limits.ROOM_POLL - 1) + node.step(ip.Tick)
    at_the_next_search = node.advance(1)

    assert evicted(between_searches) == []
    assert evicted(at_the_next_search) == [SHOP]


def test_full_node_evicts_one_database_for_each_start_that_has_a_client() -> None:
    """Each of the starts needs a slot, and their clients should not wait for one another."""
    node = node_with_two_unused_databases(max_databases=2)

    effects = node.receive(ms.WakeIntent(USERS, EPOCH), sender="p1")
    effects += node.receive(ms.WakeIntent(ORDERS, EPOCH), sender="p1")
    effects += node.advance(limits.ROOM_POLL)

    assert evicted(effects) == [BLOG, SHOP]
    assert started(effects) == []


def test_start_that_gets_the_last_free_slot_causes_no_eviction() -> None:
    """``orders`` and ``notes`` get their turn together, after the start of ``users``. One slot is
    left, so only one of them needs another database to hibernate."""
    node = node_with_two_unused_databases(max_databases=4, starts=1)
    for database in (USERS, ORDERS, NOTES):
        node.receive(ms.RecordUpdate(active_record(database)), sender="p1")

    effects = node.advance(limits.START_SHARE)

    assert started(effects) == [ORDERS]
    assert evicted(effects) == [BLOG]


def test_start_without_a_client_evicts_after_a_delay() -> None:
    """Nobody waits for it here, so it is not urgent at first. But until it has run, its database
    cannot hibernate on the other members, whose nodes would fill up."""
    node = node_with_two_unused_databases(max_databases=2)

    during_the_delay = node.receive(ms.RecordUpdate(active_record(USERS)), sender="p1")
    during_the_delay += node.advance(limits.START_SHARE - 1)
    after_the_delay = node.advance(1)

    assert evicted(during_the_delay) == []
    assert evicted(after_the_delay) == [BLOG]


def test_free_slot_goes_to_the_start_that_has_a_client() -> None:
    """A client waits for ``orders``, while nobody waits for the earlier start of ``users``. The
    slot of ``shop`` is enough for that client, so nothing else is evicted."""
    node = full_node_on_which_shop_is_stopping()

    effects = node.receive(ms.RecordUpdate(active_record(USERS)), sender="p1")
    effects += node.receive(ms.WakeIntent(ORDERS, EPOCH), sender="p1")
    effects += node.advance(limits.ROOM_POLL)
    effects += node.rqlited_exits("stopped", SHOP)

    assert started(effects) == [ORDERS]
    assert evicted(effects) == []


# --- how many databases start at a time -----------------------------------------------------------


def test_starts_that_another_node_has_admitted_do_not_wait_for_each_other() -> None:
    """The other members have started already, and wait for this one to form a quorum."""
    node = node_with_two_unused_databases(starts=1)

    effects = node.receive(ms.WakeIntent(USERS, EPOCH), sender="p1")
    effects += node.receive(ms.WakeIntent(ORDERS, EPOCH), sender="p1")

    assert started(effects) == [USERS, ORDERS]


def test_start_without_a_client_waits_until_each_slow_start_has_had_its_time() -> None:
    """A slow start may be waiting for members that are queued on their own nodes. So each one stops
    counting against ``starts`` after its own ``START_SHARE``, even if it is not ready."""
    node = node_with_two_unused_databases(starts=1)
    node.receive(ms.WakeIntent(USERS, EPOCH), sender="p1")
    node.advance(SECOND)
    node.receive(ms.WakeIntent(ORDERS, EPOCH), sender="p1")

    while_one_counts = node.receive(ms.RecordUpdate(active_record(NOTES)), sender="p1")
    while_one_counts += node.advance(limits.START_SHARE - 1)
    when_none_counts = node.advance(1)

    assert started(while_one_counts) == []
    assert started(when_none_counts) == [NOTES]


@pytest.mark.parametrize(
    ("elapsed", "shortages"),
    [(limits.START_SHARE - 1, ["busy"]), (limits.START_SHARE, [])],
    ids=["recent wake", "slow wake"],
)
def test_wake_for_a_local_client_delays_the_next_one_only_for_its_time_share(
    elapsed: int, shortages: list[str]
) -> None:
    """Starts take much CPU time, so wakes take turns. One that lasts longer probably waits for a
    member, and no longer counts."""
    node = node_with_two_unused_databases(starts=1)
    node.client_requests("orders")
    node.advance(elapsed)

    effects = node.client_requests("users")

    assert [notice.shortage for notice in effects.actions(fx.ExtendWake)] == shortages
    assert started(effects) == ([] if shortages else [USERS])


def test_wake_for_a_client_of_another_node_does_not_delay_a_local_one() -> None:
    """Otherwise the starts of other nodes could keep this node's clients out for ever."""
    node = node_with_two_unused_databases(starts=1)
    node.receive(ms.WakeIntent(ORDERS, EPOCH), sender="p1")

    assert node.client_requests("users").sent(ms.WakeIntent)


def test_start_that_no_client_has_caused_does_not_delay_a_wake() -> None:
    """Only the wakes that clients have requested take turns. That holds even if a client has begun
    to wait for the other start since."""
    node = node_with_two_unused_databases(starts=1)
    node.receive(ms.RecordUpdate(active_record(ORDERS)), sender="p1")
    node.client_requests("orders")
    assert node.state.replicas[ORDERS].waiters

    assert node.client_requests("users").sent(ms.WakeIntent)


# --- operators' commands --------------------------------------------------------------------------

ORDERS_TO_SLEEP = [
    pytest.param("", [BLOG, SHOP], id="all that are awake"),
    pytest.param(BLOG, [BLOG], id="one database"),
    pytest.param("s2-99-00", [], id="unknown database"),
]


@pytest.mark.parametrize(("incarnation", "expected"), ORDERS_TO_SLEEP)
def test_R4_member_passes_an_operators_order_to_sleep_to_the_other_members(
    incarnation: str, expected: list[str]
) -> None:
    """A sleep needs all members to be idle, and the operator wants none to wait for a timeout."""
    node = node_with_two_unused_databases()

    effects = node.step(ip.PutToSleep, request=-1, incarnation=incarnation)

    assert effects.messages == [
        (peer, ms.SleepRequest(database, idle=0)) for database in expected for peer in ("p1", "p2")
    ]
    assert effects.action(fx.Answer).problem is None


@pytest.mark.parametrize(("incarnation", "expected"), ORDERS_TO_SLEEP)
def test_R4_non_member_passes_an_operators_order_to_sleep_to_all_members(
    incarnation: str, expected: list[str]
) -> None:
    """An operator may use any node. One without replicas knows from the records what is awake."""
    node = ready_node("p4", hibernating_record(USERS), active_record(BLOG), active_record(SHOP))

    effects = node.step(ip.PutToSleep, request=-1, incarnation=incarnation)

    assert evicted(effects) == expected
    assert effects.recipients(ms.SleepRequest) == ["p1", "p2", "p3"] * len(expected)
    assert effects.action(fx.Answer).problem is None


def test_R4_member_repeats_its_idle_update_while_an_operators_order_is_valid() -> None:
    """An update can be lost, and nobody repeats the order. The next regular idle check would come
    only after a quarter of the hibernation timeout."""
    node = serving_member("p3", hibernation_timeout=HOUR)
    node.step(ip.PutToSleep, request=-1, incarnation=DATABASE)
    assert node.probe_returns().sent_one(ms.IdleUpdate).idle

    for _repetition in range(3):
        assert node.advance(limits.PROBE_RETRY).actions(fx.Probe)
        assert node.probe_returns().recipients(ms.IdleUpdate) == ["p1"]


def test_R9_new_preference_is_broadcast_with_a_higher_change_number() -> None:
    """When nodes merge two records, the preference with the higher number wins."""
    node = serving_member("p3", record(phase="active", preference=Preference(change=4)))

    effects = node.step(
        ip.SetPreference, request=-1, incarnation=DATABASE, sleep_after=HOUR, replicas=5
    )

    assert effects.sent_one(ms.RecordUpdate).record.preference == Preference(
        change=5, store=store_id("p3"), sleep_after=HOUR, replicas=5
    )
    assert effects.action(fx.Answer).problem is None


@pytest.mark.parametrize(
    ("incarnation", "replicas", "inherited", "problem"),
    [
        pytest.param(DATABASE, 4, False, "bad-request", id="even number of replicas"),
        pytest.param(DATABASE, 6, True, "insufficient-nodes", id="more replicas than nodes"),
        pytest.param("s2-99-00", 5, False, "not-a-member", id="unknown database"),
    ],
)
def test_R9_preference_that_cannot_be_met_is_rejected(
    incarnation: str, replicas: int, inherited: bool, problem: str
) -> None:
    """An even number survives no more failures than the odd one below it, so only a number that is
    inherited from another database may be even. Each replica needs one of the five nodes."""
    node = serving_member("p3")

    effects = node.step(ip.SetPreference, -1, incarnation, HOUR, replicas, inherited)

    assert effects.action(fx.Answer).problem == problem
    assert not effects.messages


# --- offers to host a new database ----------------------------------------------------------------

CREATE_REQUEST = ms.CreateRequest(Attempt(1, "p1"), "myapp", "new", replication_factor=3)


def test_R68_offer_for_a_new_database_occupies_a_slot() -> None:
    """If the node is chosen, the new database starts at once, so no wake may take that slot."""
    node = hibernating_member("p3", max_databases=1)

    response = node.receive(CREATE_REQUEST, sender="p1").sent_one(ms.CreateResponse)
    effects = node.client_requests("users")

    assert response.offer is not None
    assert effects.action(fx.ExtendWake).detail.startswith("max_databases")


def test_R68_node_without_a_free_slot_makes_no_offer() -> None:
    """The new database could not start here."""
    node = hibernating_member("p3", max_databases=0)

    assert node.receive(CREATE_REQUEST, sender="p1").sent_one(ms.CreateResponse).offer is None


def test_R68_node_that_is_being_decommissioned_makes_no_offer() -> None:
    """It is handing its replicas to other nodes, and would have to move this one too."""
    node = hibernating_member("p3")
    node.receive(ms.DecommissionOrder(begin=True), sender="p1")

    assert node.receive(CREATE_REQUEST, sender="p1").sent_one(ms.CreateResponse).offer is None
