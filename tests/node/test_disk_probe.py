"""The probe with which a node finds that its disk no longer syncs (P82)."""

from __future__ import annotations

import errno
import os
from contextlib import closing
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from runtime.node.gray_failures import DiskProbe


@pytest.mark.parametrize(("number", "counts"), [(errno.EIO, True), (errno.ENOSPC, False)])
async def test_failing_sync_counts_until_one_succeeds_unless_the_disk_is_only_full(
    tmp_path: Path, autojump_clock: MockClock, number: int, counts: bool
) -> None:
    def fail(_descriptor: int) -> None:
        raise OSError(number, os.strerror(number))

    with closing(DiskProbe(tmp_path)) as disk:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(os, "fdatasync", fail)
            for _ in range(3):
                await disk.probe()
                await trio.sleep(1)
        assert (disk.unsynced_s > 2) == counts
        await disk.probe()
        assert disk.unsynced_s == 0
