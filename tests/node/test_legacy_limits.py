"""The limits in an earlier version's ``applications.json`` move into the store (R69)."""

from __future__ import annotations

from pathlib import Path

from protocol.effects import Write
from protocol.wire import codec
from protocol.wire.records import AppLimit, join_limits
from runtime.monitoring import status
from runtime.node import legacy_limits
from runtime.node.store import Store


def migrated(directory: Path, text: str, *stored: AppLimit) -> list[AppLimit]:
    directory.mkdir(exist_ok=True)
    (directory / status.OLD_LIMITS).write_text(text)
    with Store(directory, create=True) as store:
        store.write(Write(f"limit/{one.key}", codec.encode(one)) for one in stored)
        legacy_limits.migrate(directory, store)
        return [codec.decode_row(row) for _, row in store.rows()]


def test_R69_old_limits_keep_their_order_and_lose_to_every_new_change(tmp_path: Path) -> None:
    (early,) = migrated(tmp_path / "a", '{"shop": {"rate": [999, 7]}}')
    (late,) = migrated(tmp_path / "b", '{"shop": {"rate": [1000, 5]}}')
    assert join_limits(early, late).value == 5
    assert join_limits(late, AppLimit("shop", "rate", 1, "00", 3)).value == 3
    assert not (tmp_path / "a" / status.OLD_LIMITS).exists()


def test_R69_a_file_that_a_crash_has_left_overwrites_no_newer_limit(tmp_path: Path) -> None:
    newer = AppLimit("shop", "rate", 1, "00", 3)
    rate, size = migrated(tmp_path, '{"shop": {"rate": [9, 7], "size": [9, 0]}}', newer)
    assert (rate, size.value) == (newer, 0)


def test_F308_a_damaged_file_is_reported_until_it_is_deleted(tmp_path: Path) -> None:
    assert migrated(tmp_path, '{"shop": {"si') == []
    assert [one.kind for one in status.unreadable_limits(tmp_path)] == ["limits-unreadable"]
    (tmp_path / status.OLD_LIMITS).unlink()
    assert status.unreadable_limits(tmp_path) == []
