"""The harness's disks fail as they claim to, harm no other disk, and leave nothing behind."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from pathlib import Path
from typing import get_args

import psutil
import pytest

from tests.harness.disks import ForeignDevice, disk
from tests.harness.faults import DiskFault, sick_disk
from tests.waits import until

pytestmark = [pytest.mark.tools, pytest.mark.long]

_OWNER = """
import subprocess, sys, time
from pathlib import Path
from tests.harness.disks import disk

with disk(Path(sys.argv[1], "frozen")) as frozen, disk(Path(sys.argv[1], "hung")) as hung:
    subprocess.Popen(["sleep", "600"], stdout=(frozen.path / "file").open("w"))
    frozen.freeze()
    (hung.path / "file").write_text("text")
    hung.hang()
    subprocess.Popen(["sync", hung.path / "file"])
    print("ready", flush=True)
    time.sleep(600)
"""


def write_synced(path: Path, contents: bytes = b"synced") -> None:
    with path.open("wb") as file:
        file.write(contents)
        file.flush()
        os.fsync(file.fileno())


@pytest.mark.disks
def test_power_cut_loses_only_unsynced_writes(tmp_path: Path) -> None:
    with disk(tmp_path / "disk") as own:
        write_synced(own.path / "replaced")
        (own.path / "new").write_bytes(b"unsynced")
        (own.path / "new").rename(own.path / "replaced")
        write_synced(own.path / "kept")
        (own.path / "kept").rename(own.path / "renamed")
        own.cut_power()
        own.remount()
        assert (own.path / "kept").read_bytes() == b"synced"
        assert (own.path / "replaced").read_bytes() == b""
        assert own.proven_cuts == 1

        own.fill(0)
        with pytest.raises(OSError, match="No space left"):
            write_synced(own.path / "large", bytes(1 << 16))
        own.cut_power()
        own.remount()
        own.empty()
        write_synced(own.path / "large", bytes(1 << 16))
        assert shutil.disk_usage(own.path).free > 3 << 30


@pytest.mark.disks
def test_slow_hung_and_frozen_disks_delay_a_write(tmp_path: Path) -> None:
    with ThreadPoolExecutor() as pool, disk(tmp_path / "disk") as own:
        own.slow_down(0.1)
        began = time.monotonic()
        write_synced(own.path / "file")
        assert time.monotonic() - began >= 0.1
        for fault in (own.hang, own.freeze):
            fault()
            write = pool.submit(write_synced, own.path / "file")
            assert not wait([write], timeout=0.5).done
            own.heal()
            write.result()


@pytest.mark.disks
def test_power_cut_releases_a_killed_process_that_waits_for_a_sick_disk(tmp_path: Path) -> None:
    with disk(tmp_path / "disk") as own:
        write = ["dd", "if=/dev/zero", f"of={own.path}/file", "oflag=sync"]
        for kind in get_args(DiskFault.__value__):
            with sick_disk(own, kind):
                writer = psutil.Popen(write)
                until(lambda writer=writer: writer.status() == psutil.STATUS_DISK_SLEEP)
                writer.kill()
                own.cut_power()
                own.remount()
                writer.communicate()
                write_synced(own.path / "file")


@pytest.mark.disks
def test_shutdown_and_freeze_reach_only_the_disks_own_device(tmp_path: Path) -> None:
    """Other file systems cover the disk. Both are the test's own, so a broken check does no harm."""
    with disk(tmp_path / "disk") as own, disk(tmp_path / "other") as other:
        for source in (("--bind", other.path), ("-t", "tmpfs", "tmpfs")):
            subprocess.run(["mount", *source, own.path], check=True)
            try:
                own.prepare_controls()
                for fault in (own.cut_power, own.freeze):
                    with pytest.raises(ForeignDevice):
                        fault()
                write_synced(own.path / "file")
            finally:
                subprocess.run(["umount", own.path], check=True)


def test_killed_owner_leaves_no_loop_device_and_no_process(tmp_path: Path) -> None:
    def attached() -> set[tuple[Path, str]]:
        """The sequence number tells apart the users of one loop device."""
        devices = set[tuple[Path, str]]()
        for loop in Path("/sys/block").glob("loop*/loop"):
            with suppress(OSError):
                devices.add((loop, loop.with_name("diskseq").read_text()))
        return devices

    def is_running(process: psutil.Process) -> bool:
        with suppress(psutil.NoSuchProcess):
            return process.status() != psutil.STATUS_ZOMBIE
        return False

    command = ["unshare", "--mount", sys.executable, "-c", _OWNER, tmp_path]
    with subprocess.Popen(command, cwd=Path(__file__).parents[2], stdout=subprocess.PIPE) as owner:
        try:
            assert owner.stdout.readline() == b"ready\n"
            processes = psutil.Process(owner.pid).children(recursive=True)
            mounts = Path(f"/proc/{owner.pid}/mounts").read_text().splitlines()
            names = {Path(line.split()[0]).name for line in mounts if str(tmp_path) in line}
            devices = {device for device in attached() if device[0].parent.name in names}
        finally:
            owner.kill()
    assert len(devices) == 2
    until(lambda: not any(map(is_running, processes)))
    until(lambda: devices.isdisjoint(attached()))
    assert str(tmp_path) not in Path("/proc/mounts").read_text()
