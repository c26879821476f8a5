"""A process is identified by its pid and its start time, so a zombie does not count as alive, and a
recycled pid is not mistaken for our process."""

import mmap
import os
import signal
import subprocess
import sys
from pathlib import Path

import attrs
import trio

from runtime.common.machine import processes

SLEEPER = [sys.executable, "-c", "import time; print('up', flush=True); time.sleep(600)"]
DEAF = [
    sys.executable,
    "-c",
    (
        "import signal, time; signal.signal(signal.SIGTERM, signal.SIG_IGN); print('up', "
        "flush=True); time.sleep(600)"
    ),
]


def started(argv: list[str]) -> subprocess.Popen[bytes]:
    process = subprocess.Popen(argv, stdout=subprocess.PIPE)
    assert process.stdout is not None
    assert process.stdout.readline() == b"up\n"
    process.stdout.close()
    return process


def test_process_identity_is_valid_until_the_process_exits() -> None:
    process = started(SLEEPER)
    who = processes.identity(process.pid)
    assert who is not None
    assert processes.alive(who)
    assert processes.identity(process.pid) == who
    process.kill()
    process.wait()
    assert not processes.alive(who)
    assert processes.identity(process.pid) is None


def test_a_zombie_is_not_alive_though_a_signal_reaches_it() -> None:
    process = started(SLEEPER)
    who = processes.identity(process.pid)
    assert who is not None
    process.kill()
    os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)  # ended, not reaped
    os.kill(process.pid, 0)
    assert not processes.alive(who)
    assert not processes.send(who, signal.SIGTERM)
    process.wait()


def test_a_recycled_pid_is_not_signalled() -> None:
    """The kernel reuses process ids, so a process is identified by its id together with its start
    time."""
    process = started(SLEEPER)
    who = processes.identity(process.pid)
    assert who is not None
    earlier = attrs.evolve(who, started="another boot:12345")
    assert not processes.alive(earlier)
    assert not processes.send(earlier, signal.SIGKILL)
    assert process.poll() is None
    assert processes.send(who, signal.SIGKILL)
    assert process.wait() == -signal.SIGKILL


def test_names_of_programs_do_not_confuse_the_start_time(tmp_path: Path) -> None:
    """The name of a program appears in ``/proc/PID/stat`` before the start time, and may contain
    spaces and parentheses."""
    odd = tmp_path / "a) Z 1 2 (b"
    odd.symlink_to(sys.executable)
    process = started([str(odd), *SLEEPER[1:]])
    who = processes.identity(process.pid)
    assert who is not None
    assert processes.alive(who)
    process.kill()
    process.wait()


async def test_kill_all_ends_processes_even_if_they_ignore_other_signals() -> None:
    kind, deaf = started(SLEEPER), started(DEAF)
    both = [who for process in (kind, deaf) if (who := processes.identity(process.pid)) is not None]
    async with (
        trio.open_nursery() as nursery
    ):  # reap as a parent would, so that what is gone is gone
        nursery.start_soon(trio.to_thread.run_sync, kind.wait)
        nursery.start_soon(trio.to_thread.run_sync, deaf.wait)
        assert await processes.kill_all(both) == ()
    assert kind.returncode == -signal.SIGKILL
    assert deaf.returncode == -signal.SIGKILL


def test_R62_resources_are_reported_for_a_live_process_and_not_for_a_dead_one() -> None:
    mine = processes.resources(os.getpid())
    assert mine is not None
    assert mine.rss > 1_000_000
    assert mine.cpu > 0
    process = started(SLEEPER)
    process.kill()
    process.wait()
    assert processes.resources(process.pid) is None


def test_stopped_threads_stay_equal_only_while_a_process_remains_stopped() -> None:
    process = started([sys.executable, "-c", "print('up', flush=True)\nwhile True: pass"])
    assert processes.stopped_threads(process.pid) == frozenset(), "it only waits for the CPU"
    seen: list[frozenset[processes.StoppedThread]] = []
    for _ in range(2):
        process.send_signal(signal.SIGSTOP)
        os.waitpid(process.pid, os.WUNTRACED)
        seen += [processes.stopped_threads(process.pid), processes.stopped_threads(process.pid)]
        process.send_signal(signal.SIGCONT)
    first, again, later, _ = seen
    assert len(first) == 1
    assert first == again
    assert first != later
    process.kill()
    process.wait()
    assert processes.stopped_threads(process.pid) == frozenset()


def test_memory_of_a_process_does_not_include_its_mapped_files(tmp_path: Path) -> None:
    """rqlited maps its Raft log, which grows with a transaction."""
    size = 16 << 20
    (path := tmp_path / "log").write_bytes(bytes(size))
    before = processes.anonymous_bytes(os.getpid())
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0, mmap.MAP_PRIVATE) as mapped:
        assert mapped.find(b"x") == -1
        assert processes.anonymous_bytes(os.getpid()) - before < size / 2
        # A write to a private mapping copies the page.
        mapped[:: mmap.PAGESIZE] = b"x" * (size // mmap.PAGESIZE)
        assert processes.anonymous_bytes(os.getpid()) - before > size / 2
