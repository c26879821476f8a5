"""A transfer of unknown size ends before it reaches the disk's reserve, and a file of known size is
not begun unless it fits."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from runtime.common.machine.reserve import (
    GUARD_S,
    DiskReserve,
    InsufficientSpace,
    Priority,
    Reservation,
)


@pytest.mark.usefixtures("autojump_clock")
async def test_a_transfer_is_interrupted_at_twice_the_reserve(
    tmp_path: Path, nursery: trio.Nursery
) -> None:
    free = DiskReserve(tmp_path, 0).free()
    with DiskReserve(tmp_path, free // 4).guard(nursery):
        await trio.sleep(10 * GUARD_S)
    tight = DiskReserve(tmp_path, free * 3 // 4)
    assert not tight.shortage()
    with pytest.raises(OSError, match="does not fit"), tight.guard(nursery):
        await trio.sleep(10 * GUARD_S)


@pytest.mark.parametrize(
    ("priority", "free", "largest"),
    [
        ("background", 130, 30),
        ("client", 130, 30),
        ("client", 80, 30),
    ],
)
def test_reservation_takes_the_reserve_only_for_a_client_during_a_shortage(
    monkeypatch: pytest.MonkeyPatch, priority: Priority, free: int, largest: int
) -> None:
    monkeypatch.setattr(DiskReserve, "free", lambda _reserve: free)
    room = Reservation(DiskReserve(Path(), 100), priority)
    room.claim(largest)
    with pytest.raises(InsufficientSpace):
        room.claim(largest + 1)


def test_required_reservation_is_never_rejected_and_excludes_others_until_it_ends(
    tmp_path: Path,
) -> None:
    reserve = DiskReserve(tmp_path, 0)
    with Reservation(reserve, "required") as restore:
        restore.claim(2 * reserve.free())
        with pytest.raises(InsufficientSpace):
            Reservation(reserve, "client").claim(1)
    Reservation(reserve, "client").claim(1)


@pytest.mark.usefixtures("autojump_clock")
async def test_download_is_interrupted_at_the_reserve_unless_it_is_required(
    tmp_path: Path, nursery: trio.Nursery
) -> None:
    reserve = DiskReserve(tmp_path, 1 << 60)
    with Reservation(reserve, "required").guard(nursery):
        await trio.sleep(10 * GUARD_S)
    with pytest.raises(InsufficientSpace), Reservation(reserve, "client").guard(nursery):
        await trio.sleep(10 * GUARD_S)
