"""Disks that can lose power, flush slowly, hang, freeze and fill up.

SIGKILL loses no unsynced byte, because the kernel still has it. So a disk here is a real ext4 on a
loop device, and a power cut shuts that file system down without writing its cache or its journal.
:mod:`tests.harness.image_server` serves the device's image, and delays its flushes.

ext4 is still kinder than POSIX in one way: any fsync commits all earlier creations, renames and
deletions on its disk. A missing sync of a directory only shows if the cut precedes the next fsync.

The caller must be root, in a private mount namespace: mark a test ``disks`` and ``tools``. If the
caller is killed, a watchdog (this module as a program) thaws the disk and kills the processes that
use it. The mounts and the loop device then go with the namespace.
"""

from __future__ import annotations

import ctypes.util
import errno
import fcntl
import math
import os
import random
import shutil
import signal
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Generator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

import psutil

from runtime.common.machine import memory_files

SIZE: Final = 4 << 30
"""Bytes of a disk by default. Its image is sparse."""

_MOUNT_OPTIONS: Final = "loop,noinit_itable,noauto_da_alloc,commit=600"
"""With the last two, neither a rename nor a timer syncs what a program has not synced."""
_FIFREEZE: Final = 0xC0045877
_FITHAW: Final = 0xC0045878
_EXT4_IOC_SHUTDOWN: Final = 0x8004587D
_NO_LOG_FLUSH: Final = 2
_WRITE_AND_WAIT: Final = 7
"""All flags of ``sync_file_range``, which writes pages but commits no metadata."""
_LOOP_MAJOR: Final = 7
_UNMOUNT_TIMEOUT: Final = 20.0
_SERVER: Final = Path(__file__).with_name("image_server.py")


class ForeignDevice(Exception):
    """A directory is not on the loop device of the image that it should be on."""


class Disk:
    """A mounted disk, from :func:`disk`. ``path`` is its root, which also has the control files, so
    give a program a directory below it. All methods block. Those that inject another fault by
    writing to the disk :meth:`heal` it first, or they would wait for ever."""

    def __init__(self, path: Path, image: Path, delay: int) -> None:
        self.path = path
        self.image = image
        self.proven_cuts = 0
        """The number of cuts that lost the unsynced control file and kept the synced one."""
        self._delay = delay
        self._frozen = False
        self._freezing = threading.Lock()
        self._token = b""
        self._synced = path / "control.synced"
        self._unsynced = path / "control.unsynced"
        self._ballast = path / "ballast"

    def cut_power(self) -> None:
        """Lose all that is not synced. Every access fails until :meth:`remount`. Stop the processes
        that use the disk first, or they see errors that no machine without power would see."""
        self.heal()
        with self._unsynced.open("r+b") as file:  # Writing in place also works on a full disk.
            file.write(self._token)
        _ioctl(self.path, self.image, _EXT4_IOC_SHUTDOWN, _NO_LOG_FLUSH)

    def remount(self) -> None:
        """Recover the disk after a cut, as a boot does, and check the control files. The caller
        must have closed its own files on it. Other processes that still use it are killed."""
        self.unmount()
        self.mount()
        assert self._synced.read_bytes() == self._token, f"{self.path} has lost a synced write"
        assert self._unsynced.read_bytes() != self._token, f"{self.path} kept an unsynced write"
        self.proven_cuts += 1
        self.prepare_controls()

    def prepare_controls(self) -> None:
        """Sync the control files for the next cut. Just before the cut, these syncs would also
        commit the renames of the program under test."""
        self._token = os.urandom(16)
        for path, contents in ((self._synced, self._token), (self._unsynced, bytes(16))):
            path.touch()
            with path.open("r+b", buffering=0) as file:
                file.write(contents)
                os.fsync(file.fileno())

    def sync(self) -> None:
        """Write everything back, as the kernel does by itself after a while."""
        _run("sync", "--file-system", self.path)

    def write_back_some(self, chance: random.Random) -> None:
        """Write back a random part of each file, as the kernel may at any time. A cut then leaves a
        mix of old and new pages in the files that were changed in place."""
        self.heal()
        write_back = ctypes.CDLL(None).sync_file_range
        write_back.argtypes = (ctypes.c_int, ctypes.c_int64, ctypes.c_int64, ctypes.c_uint)
        for directory, _, names in os.walk(self.path):
            for name in names:
                with suppress(OSError), Path(directory, name).open("rb") as file:  # or a socket
                    size = os.fstat(file.fileno()).st_size
                    start = chance.randint(0, size)
                    write_back(file.fileno(), start, chance.randint(0, size), _WRITE_AND_WAIT)

    def slow_down(self, seconds: float) -> None:
        """Let each flush take so long, until :meth:`heal`. An fsync needs one or two flushes."""
        os.pwrite(self._delay, struct.pack("d", seconds), 0)

    def hang(self) -> None:
        """Let no flush return until :meth:`heal`."""
        self.slow_down(math.inf)

    def freeze(self) -> None:
        """Sync the disk, and block all writes, even those to the cache, until :meth:`heal`."""
        self.heal()
        with self._freezing:
            _ioctl(self.path, self.image, _FIFREEZE)
            self._frozen = True

    def heal(self) -> None:
        """Undo :meth:`slow_down`, :meth:`hang` and :meth:`freeze`. Any thread may call this."""
        self.slow_down(0)
        with self._freezing:
            if self._frozen:
                _ioctl(self.path, self.image, _FITHAW)
                self._frozen = False

    def fill(self, free: int) -> None:
        """Leave at most ``free`` bytes, until :meth:`empty`."""
        self.heal()
        excess = shutil.disk_usage(self.path).free - free
        if excess <= 0:
            return
        try:
            with self._ballast.open("ab") as file:
                os.posix_fallocate(file.fileno(), file.tell(), excess)
        except OSError as error:
            if error.errno != errno.ENOSPC:  # Another process may have taken some of the space.
                raise

    def empty(self) -> None:
        """Undo :meth:`fill`."""
        self.heal()
        with self._ballast.open("wb") as file:
            os.fsync(file.fileno())  # ext4 reuses blocks only after it has committed their release.

    def used(self) -> int:
        """Return the bytes in use, without those that :meth:`fill` has taken."""
        ballast = self._ballast.stat().st_size if self._ballast.exists() else 0
        return shutil.disk_usage(self.path).used - ballast

    def mount(self) -> None:
        """Mount the image on a loop device, which the kernel detaches when it is unmounted."""
        _run("mount", "-t", "ext4", "-o", _MOUNT_OPTIONS, self.image, self.path)

    def unmount(self) -> None:
        """Unmount the disk. Other processes that keep it busy are killed."""
        deadline = time.monotonic() + _UNMOUNT_TIMEOUT
        while True:
            done = subprocess.run(["umount", self.path], capture_output=True, check=False)
            if not done.returncode:
                return
            assert time.monotonic() < deadline, done.stderr.decode()
            _kill_users(self.path, self.image)
            time.sleep(0.02)


def unsuitable() -> str:
    """Return why this machine cannot provide disks, or an empty string if it can."""
    if not all(os.access(device, os.W_OK) for device in ("/dev/fuse", "/dev/loop-control")):
        return "the disks need /dev/fuse and loop devices; run this as root"
    if not shutil.which("mkfs.ext4") or not ctypes.util.find_library("fuse3"):
        return "the disks need mkfs.ext4 and libfuse 3; run make disk-tools"
    return ""


@contextmanager
def disk(path: Path, size: int = SIZE, *, can_slow_down: bool = True) -> Generator[Disk]:
    """Create the directory ``path``, and mount a new disk of ``size`` bytes there until the block
    ends. Unless ``can_slow_down``, its image is a plain file, which is much faster, but on which
    :meth:`Disk.slow_down` and :meth:`Disk.hang` have no effect."""
    problem = unsuitable()
    assert not problem, problem
    path = path.resolve()
    path.mkdir(parents=True)
    image = path.with_name(f"{path.name}.img")
    with ExitStack() as stack:
        delay = memory_files.create("delay")
        stack.callback(os.close, delay)
        made = Disk(path, image, delay)
        made.heal()
        stack.enter_context(_served(image, size, delay) if can_slow_down else _plain(image, size))
        lazily = "nodiscard,lazy_itable_init=1,lazy_journal_init=1"
        _run("mkfs.ext4", "-qF", "-m", "0", "-E", lazily, image)
        made.mount()
        stack.callback(_run, "umount", "--lazy", path)
        # With the paths on its command line, the watchdog would count as a node's leftover.
        watchdog = subprocess.Popen(
            [sys.executable, "-I", __file__],
            stdin=subprocess.PIPE,
            env=os.environ | {"DISK_PATH": str(path), "DISK_IMAGE": str(image)},
            start_new_session=True,
        )
        stack.enter_context(watchdog)
        stack.callback(made.heal)
        made.prepare_controls()
        yield made


@contextmanager
def _plain(image: Path, size: int) -> Generator[None]:
    """Create an empty image, and delete it when the block ends."""
    with image.open("wb") as file:
        file.truncate(size)
    try:
        yield
    finally:
        image.unlink()


@contextmanager
def _served(image: Path, size: int, delay: int) -> Generator[None]:
    """Mount an empty image on the file ``image``, and run its server.

    The server runs outside the private mount namespace. As its last process it would have to unmount
    the disk while it exits, and would wait for its own response for ever."""
    outside = ["nsenter", f"--mount={_outer_namespace()}"]
    with ExitStack() as stack:
        image.touch()
        stack.callback(image.unlink)
        with Path("/dev/fuse").open("r+b", 0) as fuse, tempfile.TemporaryFile() as contents:
            contents.truncate(size)
            options = f"fd={fuse.fileno()},rootmode=100000,user_id=0,group_id=0,allow_other"
            libc = ctypes.CDLL(None, use_errno=True)
            if libc.mount(b"image", bytes(image), b"fuse", 0, options.encode()):
                raise OSError(ctypes.get_errno(), "cannot mount the image", str(image))
            descriptors = (fuse.fileno(), contents.fileno(), delay)
            server = subprocess.Popen(
                [*outside, sys.executable, "-I", _SERVER, *map(str, descriptors)],
                pass_fds=descriptors,
                env=os.environ | {"FUSE_LIBRARY_NAME": "fuse3"},
                start_new_session=True,  # Ctrl-C must not take the disk from stopping nodes.
            )
        stack.callback(server.wait)
        stack.callback(server.kill)
        stack.callback(_run, "umount", "--lazy", image)
        yield


def _outer_namespace() -> Path:
    """Return the mount namespace from which the caller's private one was made."""
    own = Path("/proc/self/ns/mnt").readlink()
    for ancestor in psutil.Process().parents():
        namespace = Path(f"/proc/{ancestor.pid}/ns/mnt")
        if namespace.readlink() != own:
            return namespace
    raise AssertionError("a disk needs a private mount namespace; mark the test `disks`")


def _run(*command: str | Path) -> None:
    subprocess.run(command, check=True, start_new_session=True)


def _check_device(device: int, image: Path) -> None:
    """Raise :class:`ForeignDevice` unless this is a loop device with this very image."""
    name = f"{os.major(device)}:{os.minor(device)}"
    backing_file = Path(f"/sys/dev/block/{name}/loop/backing_file")
    if os.major(device) != _LOOP_MAJOR or backing_file.read_text().strip() != str(image):
        raise ForeignDevice(f"the device {name} is not the loop device of {image}")


def _ioctl(path: Path, image: Path, request: int, value: int = 0) -> None:
    """Send a request to the file system of ``path``. Raises :class:`ForeignDevice`.

    Never remove the check. While the disk is not mounted, ``path`` is a directory on the machine's
    real disk, which the same request would freeze or shut down."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        _check_device(os.fstat(descriptor).st_dev, image)
        fcntl.ioctl(descriptor, request, struct.pack("I", value))
    finally:
        os.close(descriptor)


def _kill_users(path: Path, image: Path) -> None:
    """Kill the processes of this mount namespace that have a file on the disk open, other than this
    one and its parent. Raises :class:`ForeignDevice`."""
    _check_device(path.stat().st_dev, image)
    namespace = Path("/proc/self/ns/mnt").readlink()
    for pid in set(psutil.pids()) - {os.getpid(), os.getppid()}:
        with suppress(OSError):  # The process has exited.
            if Path(f"/proc/{pid}/ns/mnt").readlink() == namespace and _has_open(pid, path):
                os.kill(pid, signal.SIGKILL)


def _has_open(pid: int, directory: Path) -> bool:
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(OSError):  # The process has closed this file.
            if descriptor.readlink().is_relative_to(directory):
                return True
    return False


def _watch(path: Path, image: Path) -> None:
    """Wait until the disk's owner closes our input or dies, and then release the disk. A frozen file
    system would outlive its mounts, and keep its loop device."""
    sys.stdin.read()
    with suppress(ForeignDevice):  # The disk is not mounted.
        with suppress(OSError):  # The disk is not frozen.
            _ioctl(path, image, _FITHAW)
        _kill_users(path, image)


if __name__ == "__main__":
    _watch(Path(os.environ["DISK_PATH"]), Path(os.environ["DISK_IMAGE"]))
