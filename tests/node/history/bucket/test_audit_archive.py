"""The copy of the audit log in a bucket that is a directory."""

from __future__ import annotations

from pathlib import Path

import pytest

from runtime.common.machine import clock
from runtime.common.operations.admin import AuditEntry, ReadAudit
from runtime.node.history.bucket import audit
from runtime.node.history.bucket.encryption import Secret
from runtime.node.history.bucket.objects import Objects


@pytest.fixture
def objects(directory: str, monkeypatch: pytest.MonkeyPatch) -> Objects:
    monkeypatch.setattr(audit, "MERGED", 4)
    monkeypatch.setattr(clock, "earliest", lambda: 0)
    return Objects(directory, "c" * 32, Secret(b"a" * 32))


def upload(objects: Objects, peer: str, at: int) -> None:
    """Upload one entry, whose time is ``at`` microseconds."""
    entry = AuditEntry(at, peer, "key", "admin", "shop", "drop", {}, "ok", "")
    audit.upload(objects, peer, lambda after, _limit: [(at, entry)] if at > after else [])


def test_merged_and_repeated_objects_give_each_entry_once_in_pages(objects: Objects) -> None:
    for at in range(1, 21):
        upload(objects, "a", at)
        upload(objects, "b", at)
    assert len(objects.list("audit")) <= 2 * audit.MERGED
    audit.copy(objects, objects)
    assert len([*audit.all_entries(objects, [])]) == 40

    page = audit.search(objects, ReadAudit(cursor="19-b", limit=3), except_peers=())
    assert [row[:2] for row in page.rows] == [(19, "a"), (18, "b"), (18, "a")]
    page = audit.search(objects, ReadAudit(limit=2), except_peers=["b"])
    assert [row[:2] for row in page.rows] == [(20, "a"), (19, "a")]
    assert audit.search(objects, ReadAudit(app="other"), except_peers=()) == ([], True)


def test_old_entries_of_a_lost_machine_expire(
    objects: Objects, monkeypatch: pytest.MonkeyPatch
) -> None:
    upload(objects, "lost", 1)
    monkeypatch.setattr(clock, "earliest", lambda: audit.KEEP_S + 1)
    for at in range(2_000_000, 2_000_005):
        upload(objects, "a", at)
    assert [entry.node for entry in audit.all_entries(objects, [])] == ["a"] * 5


def test_damaged_object_is_reported_and_stops_no_upload(objects: Objects) -> None:
    upload(objects, "a", 1)
    Path(objects.url, objects.cluster, objects.list("audit")[0].name).write_bytes(b"damaged")
    for at in range(2, 12):
        upload(objects, "a", at)
    page = audit.search(objects, ReadAudit(), except_peers=())
    assert (len(page.rows), page.is_complete) == (10, False)
