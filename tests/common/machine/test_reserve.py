"""A transfer of unknown size ends before it reaches the disk's reserve."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from runtime.common.machine.reserve import GUARD_S, DiskReserve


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
