"""The probe with which a node finds that its disk no longer syncs (P82)."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest
import trio

from runtime.node.gray_failures import PROBE_INTERVAL_S, DiskProbe


@pytest.mark.parametrize(("number", "counts"), [(errno.EIO, True), (errno.ENOSPC, False)])
async def test_failed_sync_counts_until_one_succeeds_unless_the_disk_is_only_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int, counts: bool
) -> None:
    disk = DiskProbe(tmp_path)
    measured: list[float] = []
    """The duration of the last sync, at the beginning of each."""
    done = trio.Event()

    def fail_once(_descriptor: int) -> None:
        measured.append(disk.last_sync_s)
        if len(measured) == 1:
            raise OSError(number, os.strerror(number))
        if len(measured) == 3:
            trio.from_thread.run_sync(done.set)

    monkeypatch.setattr(os, "fdatasync", fail_once)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(disk.run)
        await done.wait()
        nursery.cancel_scope.cancel()
    assert (measured[1] == 0) == counts
    assert measured[2] > (PROBE_INTERVAL_S if counts else 0)
