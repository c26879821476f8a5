"""When a member wakes a database so that the end of its log can reach the bucket (H1)."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire.records import Position
from tests.protocol.driver import Output, ScriptedNode
from tests.protocol.samples import DATABASE, EPOCH, member_rows, record

COMMITTED = Position(1, 9)
LAST_WRITE = Position(1, 12)
OTHER = record(incarnation="s2-2-00", name="orders")


def member_that_uploads(**settings: Any) -> ScriptedNode:
    """Return p1 after a crash. Its log ends at ``LAST_WRITE``, and it uploads what it knows to be
    committed. It is also a member of the ``OTHER`` database."""
    stored = (*member_rows(record()), *member_rows(OTHER))
    node = ScriptedNode("p1", *stored, bucket="backup", **settings)
    assert log_is_read(node, node.boot_and_sync()).action(fx.Upload).through == COMMITTED
    return node


def log_is_read(node: ScriptedNode, effects: Output) -> Output:
    """Answer the ``Archive`` among these effects."""
    (archive,) = (act for act in effects.actions(fx.Archive) if act.incarnation == DATABASE)
    return node.step(
        ip.Archived, DATABASE, COMMITTED, request=archive.request, last_write=LAST_WRITE.index
    )


def upload_ends(node: ScriptedNode, reached: Position = COMMITTED) -> Output:
    return node.step(ip.Uploaded, DATABASE, COMMITTED, reached=reached) + node.advance(0)


def wakes(effects: Output) -> bool:
    return "woken for the bucket" in effects.logged


def test_member_wakes_a_database_whose_last_writes_the_bucket_lacks() -> None:
    """They may have been acknowledged, and only a running Raft group can commit them."""
    effects = upload_ends(member_that_uploads())

    assert wakes(effects)
    assert effects.action(fx.Start).incarnation == DATABASE


def test_member_wakes_nothing_if_another_has_uploaded_the_last_write() -> None:
    assert not upload_ends(member_that_uploads(), LAST_WRITE).actions(fx.Start)


def test_member_leaves_the_wake_time_to_succeed_before_it_reads_its_log_again() -> None:
    """A start that fails would otherwise be repeated at once."""
    node = member_that_uploads()
    upload_ends(node)

    assert not node.advance(2 * node.config.wake_deadline).actions(fx.Archive)
    assert node.advance(limits.UPLOAD_BACKOFF).actions(fx.Archive)


def test_member_without_a_majority_wakes_the_database_when_one_is_back() -> None:
    """It compares its log with the bucket again first, because others may have uploaded it."""
    node = member_that_uploads()
    node.peer_goes_down("p2")
    node.peer_goes_down("p3")
    assert not wakes(upload_ends(node))

    node.receive_heartbeat("p2", interval=node.config.health_interval)
    log_is_read(node, node.advance(limits.UPLOAD_BACKOFF))

    assert wakes(upload_ends(node) + node.advance(limits.UPLOAD_BACKOFF))


@pytest.mark.parametrize(
    "message",
    [
        ms.RecordUpdate(evolve(record(), fenced=True)),
        ms.PrepareDrop(DATABASE, EPOCH + 1),
    ],
    ids=["fenced", "prepared for a drop"],
)
def test_replica_that_has_stopped_for_good_is_not_woken(message: Any) -> None:
    """A write that it then accepted would be lost."""
    node = member_that_uploads()
    if isinstance(message, ms.PrepareDrop):
        message = evolve(message, until=node.now + limits.DROP_FRESH)
    node.receive(message, sender="p2")

    assert not wakes(upload_ends(node))


def test_member_whose_files_are_unusable_wakes_nothing() -> None:
    """Its start would fail again."""
    node = member_that_uploads()
    upload_ends(node)
    node.rqlited_exits("data_foreign")
    log_is_read(node, node.advance(2 * node.config.wake_deadline + limits.UPLOAD_BACKOFF))

    assert not wakes(upload_ends(node) + node.advance(limits.UPLOAD_BACKOFF))


def test_syncing_node_wakes_nothing() -> None:
    """Its record may be out of date."""
    node = ScriptedNode("p1", *member_rows(record()), bucket="backup")
    effects = node.boot()
    for peer in node.peers:
        effects += node.receive_heartbeat(peer)
    effects += node.advance(0)
    assert log_is_read(node, effects).actions(fx.Upload)

    assert not wakes(upload_ends(node) + node.advance(2 * limits.UPLOAD_RANK_DELAY))


@pytest.mark.parametrize(
    "settings", [{"starts": 2}, {"max_databases": 1, "hibernation_timeout": 0}], ids=str
)
def test_wake_for_the_bucket_waits_while_clients_need_the_node(settings: Any) -> None:
    node = member_that_uploads(**settings)
    node.client_requests("orders")
    assert not wakes(upload_ends(node))

    node.receive(ms.Dropped(OTHER.incarnation), sender="p2")
    node.rqlited_exits("stopped", OTHER.incarnation)

    assert wakes(node.advance(limits.UPLOAD_BACKOFF))
