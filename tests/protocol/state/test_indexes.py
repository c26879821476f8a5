"""The indexes of a node's state agree with its records and replicas, whatever happens to those."""

from __future__ import annotations

from collections import Counter

import pytest
from attrs import evolve

from protocol import inputs as ip
from protocol import limits, recording
from protocol.ids import Dot
from protocol.state import durable
from protocol.state.catalog import SortedSet
from protocol.state.clocks import Context
from protocol.wire import codec, rows
from protocol.wire import messages as ms
from protocol.wire.records import Attempt, Stamp, quarantined
from tests.protocol.driver import ScriptedNode
from tests.protocol.membership.states import (
    HEARTBEAT,
    active_record,
    leader,
    look_for_repairs,
    offer,
)
from tests.protocol.samples import DATABASE, EPOCH, member_rows, record, record_from_p1
from tests.protocol.states import hibernating_member, ready_node, serving_member

# --- the catalog ----------------------------------------------------------------------------------


def sorted_set(*items: str) -> SortedSet:
    index = SortedSet()
    for item in items:
        index.add(item)
    return index


def test_R35_last_page_announces_no_further_one_even_if_it_is_full() -> None:
    assert sorted_set("a/1", "a/2", "b/1").page("a/", "", limit=2) == (["a/1", "a/2"], False)


def test_sorted_set_is_not_changed_by_a_repeated_addition_or_removal() -> None:
    index = sorted_set("c", "a", "b", "a")

    index.discard("b")
    index.discard("b")

    assert list(index) == ["a", "c"]


def test_databases_are_counted_for_the_nodes_that_their_newest_records_list() -> None:
    """Placement and balancing go by these numbers, and so does the end of a decommission."""
    node = ready_node("p5", record(), record(incarnation="s2-2-00", name="orders"))
    moved = record_from_p1(epoch=9, members=("p1", "p2", "p4"), stamp=Stamp(1, 9, 0))

    node.receive(ms.RecordUpdate(moved), sender="p1")
    node.receive(
        ms.RecordUpdate(evolve(moved, version=moved.version._replace(epoch=10))), sender="p1"
    )
    assert node.state.catalog.per_node == Counter(p1=2, p2=2, p3=1, p4=1)

    node.receive(ms.Dropped("s2-2-00"), sender="p1")
    assert node.state.catalog.per_node == Counter(p1=1, p2=1, p4=1)
    assert [group.example.peers for group in node.state.catalog.groups()] == [moved.peers]


def test_P15_name_is_listed_and_counted_once_until_its_last_database_is_dropped() -> None:
    namesake = quarantined(record(incarnation="s3-1-00"))
    node = ready_node("p5", record(), namesake, record(incarnation="s2-2-00", name="orders"))

    for dropped, names in (
        (namesake.incarnation, ("orders", "users")),
        (DATABASE, ("orders",)),
        ("s2-2-00", ()),
    ):
        node.receive(ms.Dropped(dropped), sender="p1")
        assert node.engine.databases("myapp") == names
        assert dict(node.state.catalog.per_app) == ({"myapp": len(names)} if names else {})


# --- replicas -------------------------------------------------------------------------------------


def test_checkpoint_restores_the_indexes_that_it_does_not_store() -> None:
    promise = rows.NamePromise("myapp_users", Attempt(2, "p2"), None, None)
    node = ready_node("p2", *member_rows(record()), promise)
    node.client_requests()

    restored = recording.restored(recording.checkpoint(node.engine))

    assert restored.databases("myapp") == ("users",)
    assert list(restored.state.sorted_names) == ["myapp_users"]
    assert restored.state.load() == 1


@pytest.mark.parametrize("problem", ["none", "lost data", "absent member", "failed wake"])
def test_hibernating_replica_with_a_problem_is_indexed_until_it_is_dropped(problem: str) -> None:
    """The status and the repairs examine only the indexed replicas, and would fail on one that no
    longer exists."""
    joining = [rows.Joining(DATABASE, join=4)] if problem == "lost data" else []
    node = ready_node("p2", *member_rows(record()), *joining)
    if problem == "absent member":
        node.receive(ms.ReplicaStatus(DATABASE, 0, "absent"), sender="p3")
    elif problem == "failed wake":
        node.client_requests()
        node.rqlited_exits("origin_missing")
    assert node.state.troubled == (set() if problem == "none" else {DATABASE})

    node.receive(ms.Dropped(DATABASE), sender="p1")

    state = node.state
    assert not any((state.troubled, state.incomplete, state.awake, state.alike))


@pytest.mark.parametrize("pending", ["nothing", "absent member", "candidate", "no room"])
def test_replica_that_hibernates_during_a_repair_stays_indexed(pending: str) -> None:
    """The status must still report the repair, and no move for balance may come before it."""
    candidates = ("p4",) if pending == "candidate" else ()
    wanted = 4 if pending in ("candidate", "no room") else 3
    node = leader(active_record(wanted=wanted, candidates=candidates))
    look_for_repairs(node)
    if pending == "absent member":
        node.receive(ms.ReplicaStatus(DATABASE, 0, "absent"), sender="p3")
    for peer in ("p4", "p5") if pending == "no room" else ():
        node.receive(offer(peer, room=0), sender=peer)

    version = node.record.version._replace(epoch=9, writer="s2")
    node.receive(ms.RecordUpdate(node.record.at(version, "hibernating", None)), sender="p2")
    node.worker_acks_gate()
    node.rqlited_exits("stopped")

    assert not node.state.awake
    assert bool(node.state.troubled) == (pending != "nothing")


def test_P15_quarantined_replica_has_not_ended_although_its_record_is_fenced() -> None:
    """Nobody reconfigures it, so it would stay fenced for ever, which blocks its drop."""
    node = ready_node("p2", *member_rows(quarantined(record(fenced=True))))

    assert node.replica.state == "quarantined"
    assert "quarantined" in node.replica.error
    assert node.time_until("fenced") is None


def test_leader_counts_for_the_balance_only_within_its_hibernation_timeout() -> None:
    """A database that is about to sleep is not worth a handover."""
    node = serving_member("p1")
    end = node.now + node.config.hibernation_timeout

    assert node.replica.is_wanted(node.config, end - 1)
    assert not node.replica.is_wanted(node.config, end)
    assert node.replica.is_wanted(evolve(node.config, hibernation_timeout=0), end)


# --- disk space -----------------------------------------------------------------------------------


def announced_spare(node: ScriptedNode) -> int:
    return node.advance(node.config.health_interval).sent(ms.Heartbeat)[-1].spare


def test_space_of_an_offer_is_taken_for_all_databases_but_its_own() -> None:
    """A repeated request for offers would otherwise find no room because of the first."""
    node = ready_node("p5", active_record(), health_interval=HEARTBEAT)
    node.step(ip.DiskChanged, short=False, spare=1000)

    for _ in range(2):
        effects = node.receive(ms.ReplacementNeeded(DATABASE, size=600), sender="p1")
        assert effects.sent_one(ms.ReplacementOffer).room
    assert announced_spare(node) == 400

    node.step(ip.DiskChanged, short=False, spare=100)
    assert announced_spare(node) == 0


def test_unusable_replica_takes_no_further_space_unless_it_is_being_copied() -> None:
    node = leader()
    node.step(ip.DiskChanged, short=False, spare=1000)
    node.receive(ms.SleepRequest(DATABASE, idle=0), sender="p2")
    node.probe_returns(size=600)
    node.rqlited_exits("disk")
    assert node.state.incomplete

    assert announced_spare(node) == 1000


# --- the causal context ---------------------------------------------------------------------------


def test_P20_row_of_an_unknown_store_has_no_creation() -> None:
    assert Context().row("s9") == rows.Seen("s9", 0, ())


def test_P20_store_is_fragmented_only_beyond_the_limit_of_runs() -> None:
    context = Context()
    for run in range(limits.FRAGMENTED_RUNS):
        context.add(Dot("s1", 2 * run + 1))
        context.add(Dot("s2", 2 * run + 1))

    context.add(Dot("s2", 1000))

    assert context.fragmented_stores() == ["s2"]


# --- the check of the store -----------------------------------------------------------------------


def test_comparison_with_the_store_finds_missing_outdated_and_surplus_rows() -> None:
    """All rule tests and simulations rely on it to notice a write that a handler has forgotten."""
    node = hibernating_member("p2")
    store = dict(node.store)
    del store[f"instance/{DATABASE}"]
    store[f"promise/{DATABASE}"] = codec.encode(rows.EpochPromise(DATABASE, EPOCH - 1, "p2"))
    store[f"joining/{DATABASE}"] = codec.encode(rows.Joining(DATABASE, join=4))

    violations = durable.violations(node.state, store, codec.decode_row)

    keys = sorted(violation.split()[0] for violation in violations)
    assert keys == [f"{kind}/{DATABASE}" for kind in ("instance", "joining", "promise")]
