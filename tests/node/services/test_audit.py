"""The audit log of one node, on a real disk."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from runtime.common.operations.admin import ReadAudit
from runtime.common.operations.declaration import OPERATOR, Identity
from runtime.node.services import audit
from tests.node.services.local_node import lone_node


def log_in(directory: Path) -> audit.AuditLog:
    return audit.AuditLog(lone_node(directory))


async def test_R70_flood_of_audit_entries_evicts_only_those_of_its_own_application_and_scope(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(audit, "KEPT", 3)
    log = log_in(tmp_path)
    for caller in (OPERATOR, Identity("1", "other", "write"), Identity("2", "app", "admin")):
        log.record(caller, "drop", {"app": "app"}, "ok")
    for number in range(10):
        log.record(Identity("3", "app", "write"), "create", {"name": number}, "ok")
    await log.store()
    entries = (await log_in(tmp_path).read(ReadAudit())).entries
    assert [entry.key for entry in entries] == ["3", "3", "3", "2", "1", "local"]
    assert [entry.arguments["name"] for entry in entries[:3]] == [9, 8, 7]


async def test_R70_flood_of_accesses_evicts_no_change_and_no_other_kind_of_access(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(audit, "KEPT", 2)
    monkeypatch.setattr(audit, "PENDING", 5)
    log = log_in(tmp_path)
    log.record(OPERATOR, "export", {}, "ok", is_change=False)
    await log.store()
    log.record(OPERATOR, "drop", {}, "ok")
    for _ in range(10):
        log.record(OPERATOR, "sql", {}, "ok", is_change=False)
        log.record(OPERATOR, "export", {}, "no-such-database", is_change=False)
    entries = (await log.read(ReadAudit())).entries
    assert len(entries) == 6
    assert [(entry.operation, entry.outcome) for entry in entries[-2:]] == [
        ("drop", "ok"),
        ("export", "ok"),
    ]


async def test_R70_entries_that_cannot_be_written_are_reported_and_written_later(
    tmp_path: Path,
) -> None:
    (tmp_path / audit.FILE).mkdir()
    log = log_in(tmp_path)
    log.record(OPERATOR, "retire", {}, "ok")
    assert (await log.read(ReadAudit())).missing == ["one"]
    (tmp_path / audit.FILE).rmdir()
    page = await log.read(ReadAudit())
    assert ([entry.operation for entry in page.entries], page.missing) == (["retire"], [])


async def test_R70_node_that_has_reconnected_is_queried_before_its_first_heartbeat(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def respond(*_: object) -> bytes:
        return msgspec.msgpack.encode([])

    node = lone_node(tmp_path)
    node.state.known = (node.peer, "restarted")
    node.names.given["restarted"] = "two"
    log = audit.AuditLog(node)
    monkeypatch.setattr(node.network, "request", respond)
    assert (await log.read(ReadAudit())).missing == ["two"]
    monkeypatch.setattr(node.network, "connected", lambda: frozenset({"restarted"}))
    assert (await log.read(ReadAudit())).missing == []
