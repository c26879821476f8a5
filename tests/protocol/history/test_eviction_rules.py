"""When a member begins an eviction, and when it deletes its files (H7). p1 coordinates."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Generation, Origin, Position, Stamp, Version
from tests.protocol.driver import Output, ScriptedNode
from tests.protocol.samples import DATABASE, EPOCH, member_rows, record
from tests.protocol.states import hibernating_member, ready_node

EVICT_AFTER = 20 * SECOND
SETTINGS: dict[str, Any] = {"bucket": "backup", "evict_after": EVICT_AFTER}
START = Position(2, 9)
"""The first position of the database's second generation."""


def member_of_second_generation(
    name: str, *, evicted: bool = False, has_run: bool = False, **settings: Any
) -> ScriptedNode:
    """Return a hibernating member that is uploading the origin of the second generation. That
    origin is all its data, unless it ``has_run`` the generation."""
    generation = Generation(2, Origin(DATABASE, Position(1, 9)), 9, evicted=evicted)
    stored = record(generation=generation, version=Version(2, EPOCH, 0, "s2"), stamp=Stamp(2, 0, 0))
    permission = [] if has_run else [rows.Unstarted(DATABASE, 2, stored.members)]
    node = ready_node(name, *member_rows(stored), *permission, **SETTINGS | settings)
    if name == "p1" and has_run:
        node.step(ip.Archived, DATABASE, START, request=node.state.uploads[DATABASE].request)
    return node


def upload_ends(node: ScriptedNode, **fields: Any) -> Output:
    """Report the end of an upload. By default it has read the origin back from the bucket."""
    usual = {"through": START, "verified": True, "reached": START}
    return node.step(ip.Uploaded, DATABASE, **usual | fields)


def coordinator_that_uploads_for_an_eviction() -> ScriptedNode:
    node = member_of_second_generation("p1")
    upload_ends(node, verified=False)
    assert node.advance(EVICT_AFTER).action(fx.Upload).verify
    return node


def begins_eviction(node: ScriptedNode, *, within: int) -> bool:
    return "eviction begun" in node.advance(within).logged


# --- when an eviction begins ----------------------------------------------------------------------


def test_eviction_of_an_unused_database_begins_with_a_reconfiguration() -> None:
    """The origin of the next generation includes the whole log, so the bucket can replace it."""
    node = hibernating_member("p1", **SETTINGS)

    assert not node.advance(EVICT_AFTER - 1).sent(ms.PrefetchRequest)
    effects = node.advance(1)

    assert effects.sent(ms.PrefetchRequest)
    assert not effects.actions(fx.Upload)


def test_databases_that_are_due_at_once_are_evicted_one_after_the_other() -> None:
    """After a boot, thousands may be due."""
    other = record(incarnation="s2-2-00", name="orders")
    node = ready_node("p1", *member_rows(record()), *member_rows(other), **SETTINGS)
    assert node.advance(EVICT_AFTER).logged.count("eviction begun") == 1

    assert begins_eviction(node, within=limits.EVICT_PAUSE)


def test_only_the_coordinator_begins_an_eviction_and_the_others_keep_it_in_their_queues() -> None:
    """Another member has to take over if the coordinator goes down."""
    node = hibernating_member("p2", **SETTINGS)
    assert not begins_eviction(node, within=EVICT_AFTER)

    node.peer_goes_down("p1")

    assert begins_eviction(node, within=EVICT_AFTER)


def test_no_eviction_begins_without_a_majority() -> None:
    node = hibernating_member("p1", **SETTINGS)
    node.peer_goes_down("p2")
    node.peer_goes_down("p3")

    assert not begins_eviction(node, within=EVICT_AFTER)


def test_no_eviction_begins_while_the_database_wakes() -> None:
    node = hibernating_member("p1", **SETTINGS)
    node.advance(EVICT_AFTER - 1)
    node.receive(ms.WakeIntent(DATABASE, EPOCH), sender="p5")

    assert not begins_eviction(node, within=1)


def test_member_that_has_prepared_a_drop_begins_no_eviction() -> None:
    """The outcome of the drop has to be decided first (R8)."""
    node = member_of_second_generation("p1")
    node.advance(EVICT_AFTER - 1)
    node.receive(ms.PrepareDrop(DATABASE, EPOCH + 1, node.now + limits.DROP_FRESH), sender="p2")

    assert not begins_eviction(node, within=1)


def test_evicted_database_is_not_evicted_again() -> None:
    node = member_of_second_generation("p1", evicted=True)

    assert not begins_eviction(node, within=EVICT_AFTER)


def test_database_that_has_run_since_its_eviction_is_evicted_again() -> None:
    """Its generation still counts as evicted, but the wake has fetched the files."""
    node = member_of_second_generation("p1", evicted=True, has_run=True)

    assert begins_eviction(node, within=EVICT_AFTER)


@pytest.mark.parametrize(
    ("unused", "left"),
    [
        (5 * SECOND, EVICT_AFTER - 5 * SECOND),
        (2 * EVICT_AFTER, limits.EVICT_PAUSE),
        (-5 * SECOND, EVICT_AFTER),
    ],
    ids=["for a while", "for long", "by a clock that was set back"],
)
def test_time_without_use_before_a_restart_counts(unused: int, left: int) -> None:
    """A node that restarts more often than ``evict_after`` would otherwise never evict."""
    node = hibernating_member("p1", **SETTINGS)

    node.step(ip.UnusedBeforeBoot, ((DATABASE, unused),))

    assert not begins_eviction(node, within=left - 1)
    assert begins_eviction(node, within=1)


def test_time_without_use_before_a_restart_does_not_count_after_a_read() -> None:
    """The runtime needs a while for its report, and a client may come before it."""
    node = hibernating_member("p1", **SETTINGS)
    node.advance(SECOND)
    node.step(ip.ReadSealed, 1, "myapp", "users")

    node.step(ip.UnusedBeforeBoot, ((DATABASE, 2 * EVICT_AFTER),))

    assert not begins_eviction(node, within=EVICT_AFTER - 1)
    assert begins_eviction(node, within=1)


# --- after the upload -----------------------------------------------------------------------------

UNPROVEN = [{"verified": False}, {"error": "it is damaged"}, {"through": Position(1, 9)}]


def test_coordinator_ends_the_generation_once_it_has_read_the_origin_back() -> None:
    """It keeps its files for now, because another member may be running the generation."""
    node = coordinator_that_uploads_for_an_eviction()

    effects = upload_ends(node)

    assert effects.sent_one(ms.PrefetchRequest).generation is None
    assert not effects.actions(fx.Evict)


@pytest.mark.parametrize("upload", UNPROVEN, ids=str)
def test_coordinator_does_not_go_on_unless_it_has_read_the_origin_back(upload: Any) -> None:
    node = coordinator_that_uploads_for_an_eviction()

    assert not upload_ends(node, **upload).sent(ms.PrefetchRequest)


def test_read_during_the_upload_ends_the_eviction() -> None:
    node = coordinator_that_uploads_for_an_eviction()
    node.step(ip.ReadSealed, 1, "myapp", "users")

    assert not upload_ends(node).sent(ms.PrefetchRequest)


def test_member_deletes_the_files_of_an_evicted_generation_once_it_has_read_them_back() -> None:
    node = member_of_second_generation("p1", evicted=True)

    assert upload_ends(node).action(fx.Evict) == fx.Evict(node.replica.internal, DATABASE, 2)


@pytest.mark.parametrize("upload", UNPROVEN, ids=str)
def test_member_keeps_its_files_unless_it_has_read_the_origin_back(upload: Any) -> None:
    """They may be the last good copy."""
    node = member_of_second_generation("p1", evicted=True)

    assert not upload_ends(node, **upload).actions(fx.Evict)


@pytest.mark.parametrize("options", [{"has_run": True}, {"evict_after": 0}], ids=str)
def test_member_keeps_its_files_if_it_has_run_the_generation_or_may_not_evict(options: Any) -> None:
    """The origin lacks whatever was written in the generation."""
    node = member_of_second_generation("p1", evicted=True, **options)

    assert not upload_ends(node).actions(fx.Evict)


@pytest.mark.parametrize("need", ["start", "wake elsewhere", "fence", "fetch"])
def test_member_keeps_files_that_became_needed_during_the_upload(need: str) -> None:
    """A start or a reconfiguration would otherwise lose the files from which it builds."""
    node = member_of_second_generation("p1", evicted=True)
    stored = node.record
    messages = {
        "start": ms.WakeIntent(DATABASE, EPOCH),
        "wake elsewhere": ms.RecordUpdate(stored.at(Version(2, EPOCH + 1, 0, "s2"), "active")),
        "fence": ms.RecordUpdate(evolve(stored, fenced=True)),
        "fetch": ms.PrefetchRequest(stored, "token", stored.generation, stored.peers),
    }
    node.receive(messages[need], sender="p2")

    assert not upload_ends(node).actions(fx.Evict)


def test_member_keeps_files_that_a_start_has_found_to_be_of_another_database() -> None:
    """The bucket's copy of this database says nothing about them."""
    node = member_of_second_generation("p1", evicted=True)
    node.client_requests()
    node.rqlited_exits("data_foreign")
    node.advance(2 * node.config.wake_deadline)
    assert node.replica.state == "hibernating"

    assert not upload_ends(node).actions(fx.Evict)


def test_upload_that_ends_after_a_drop_deletes_nothing() -> None:
    """An undrop needs the history."""
    node = member_of_second_generation("p1", evicted=True)
    node.receive(ms.Dropped(DATABASE), sender="p2")

    assert not upload_ends(node).actions(fx.Evict)
