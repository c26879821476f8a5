"""The baseline of the benchmarks: the same rqlited, started by hand in the fastest known way.
Whatever a node needs beyond this is Torpor's overhead.

It spawns rqlited, reads its stderr until a leader is known, and then retries a request on a bare
socket until it succeeds. With three members, the first elects itself and the others retry their
join as often as ours do. The baseline uses no TLS, although Torpor does.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

import trio
from attrs import define

from runtime.common.machine.directories import ReplicaFiles
from runtime.common.machine.ports import LOOPBACK, free_port
from runtime.node.rqlited.binary import Binary
from runtime.node.rqlited.preparation import StartSpec, Timers, arguments, environment
from tests.node.rqlited.raft_messages import TIMEOUT_NOW

CREATE: Final = "CREATE TABLE IF NOT EXISTS bench (id INTEGER PRIMARY KEY, value TEXT)"
INSERT: Final = "INSERT INTO bench (value) VALUES ('x')"
PLAIN: Final = Timers(0.25)
"""The Raft timers for a baseline that gets no ``TimeoutNow``. Such an rqlited waits for its
election timer at each start, so the timer is short. With our default, the baseline would be four
times as easy to beat."""
_RETRY_INTERVAL: Final = 0.001
_READY: Final = (b"is now Leader", b"HTTP API available")


class BaselineFailed(Exception):
    """The raw rqlited did not come up within the deadline."""


@define
class Baseline:
    """The plain rqlited processes of one database. ``addresses``: each one's HTTP and Raft port."""

    binary: Binary
    directory: Path
    timers: Timers
    addresses: tuple[tuple[int, int], ...]
    processes: tuple[subprocess.Popen[bytes], ...] = ()
    timeout_now: bool = False
    """Whether the first member is sent Raft's ``TimeoutNow`` as soon as it can win an election."""


async def baseline_create(
    binary: Binary,
    directory: Path,
    timers: Timers,
    *,
    n: int = 1,
    timeout_now: bool = False,
    deadline: float = 30.0,
) -> tuple[Baseline, float]:
    """Bootstrap a cluster of ``n`` members in ``directory``, which is emptied first. Returns it,
    and the seconds until the first acknowledged write. That write follows a strong read on each
    member, which proves that the member votes. Raises :class:`BaselineFailed`."""
    _empty(directory)
    addresses = tuple(_ports() for _ in range(n))
    baseline = Baseline(binary, directory, timers, addresses, timeout_now=timeout_now)
    start = time.perf_counter()
    await _start(baseline, found=True, deadline=deadline)
    await baseline_write(baseline, CREATE, deadline=deadline)
    return baseline, time.perf_counter() - start


async def baseline_wake(baseline: Baseline, *, deadline: float = 30.0) -> float:
    """Restart a stopped baseline, and wait for a strong read on each follower. Returns the seconds
    until the first member acknowledged a write."""
    start = time.perf_counter()
    return await _start(baseline, found=False, deadline=deadline) - start


async def baseline_write(baseline: Baseline, sql: str, *, deadline: float = 30.0) -> None:
    """Send a statement to the first member, and retry until it is acknowledged. Raises
    :class:`BaselineFailed` after ``deadline`` seconds."""
    body = json.dumps([sql]).encode()
    await _until(baseline, 0, b"POST /db/execute", body, b"", time.perf_counter() + deadline)


async def baseline_read(baseline: Baseline, *, deadline: float = 30.0) -> None:
    """Read the newest row on the first member. Raises :class:`BaselineFailed`."""
    target = b"GET /db/query?q=SELECT%20*%20FROM%20bench%20ORDER%20BY%20id%20DESC%20LIMIT%201"
    await _until(baseline, 0, target, b"", b'"values"', time.perf_counter() + deadline)


async def baseline_snapshot(baseline: Baseline, *, deadline: float = 120.0) -> None:
    """Each member takes a snapshot and forgets its log, so a new one will be sent the snapshot."""
    until = time.perf_counter() + deadline
    for member in range(len(baseline.addresses)):
        await _until(baseline, member, b"POST /snapshot?trailing_logs=1", b"", b"", until)


async def baseline_join(baseline: Baseline, rows: int, *, deadline: float = 120.0) -> float:
    """Add a member. Returns the seconds until it answered a strong read and has ``rows`` rows."""
    member = len(baseline.addresses)
    baseline.addresses += (_ports(),)
    start = time.perf_counter()
    process = _spawn(baseline, member, found=True)
    baseline.processes += (process,)
    await _member(baseline, member, process, start + deadline)
    own = b"GET /db/query?level=none&q=SELECT%20ifnull(max(id),0)%20FROM%20bench"
    await _until(baseline, member, own, b"", b'"values":[[%d]]' % rows, start + deadline)
    return time.perf_counter() - start


async def baseline_stop(baseline: Baseline) -> float:
    """Send SIGTERM to all members, and return the seconds until all have exited."""
    start = time.perf_counter()
    for process in baseline.processes:
        process.terminate()
    for process in baseline.processes:
        await trio.to_thread.run_sync(process.wait)
        assert process.stderr is not None
        process.stderr.close()
    baseline.processes = ()
    return time.perf_counter() - start


def _ports() -> tuple[int, int]:
    return free_port(LOOPBACK), free_port(LOOPBACK)


def _empty(directory: Path) -> None:
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)


async def _start(baseline: Baseline, *, found: bool, deadline: float) -> float:
    """Start all members, and wait until each has answered a strong read. At a wake, the first
    member acknowledges a write instead. Returns the ``time.perf_counter()`` value at which the
    first member responded."""
    assert not baseline.processes, "the baseline is already up"
    until = time.perf_counter() + deadline
    answered = [0.0] * len(baseline.addresses)
    opened = [trio.Event() for _ in baseline.addresses]

    async def call_election() -> None:
        for event in opened[: 1 if found else len(opened) // 2 + 1]:
            await event.wait()
        async with await trio.open_tcp_stream("127.0.0.1", baseline.addresses[0][1]) as stream:
            await stream.send_all(TIMEOUT_NOW)
            await stream.receive_some()

    async def follow(member: int, process: subprocess.Popen[bytes]) -> None:
        await _member(
            baseline, member, process, until, opened[member].set, write=not (found or member)
        )
        answered[member] = time.perf_counter()

    try:
        async with trio.open_nursery() as nursery:
            for member in range(len(baseline.addresses)):
                process = _spawn(baseline, member, found=found)
                baseline.processes += (process,)
                nursery.start_soon(follow, member, process)
            if baseline.timeout_now:
                nursery.start_soon(call_election)
    except BaseException:
        for process in baseline.processes:
            process.kill()
        with trio.CancelScope(shield=True):
            await baseline_stop(baseline)
        raise
    return answered[0]


def _spawn(baseline: Baseline, member: int, *, found: bool) -> subprocess.Popen[bytes]:
    http, raft = baseline.addresses[member]
    spec = StartSpec(
        "baseline",
        "baseline",
        0,
        f"baseline-{member}",
        http,
        raft,
        mode="join" if found and member else "restart",
        join=(f"127.0.0.1:{baseline.addresses[0][1]}",) if found and member else (),
    )
    directory = ReplicaFiles("baseline", "baseline", baseline.directory / str(member)).rqlite
    directory.parent.mkdir(exist_ok=True)
    return subprocess.Popen(
        arguments(baseline.binary, spec, baseline.timers, directory, None),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        env=environment(),
        start_new_session=True,
    )


async def _member(
    baseline: Baseline,
    member: int,
    process: subprocess.Popen[bytes],
    until: float,
    opened: Callable[[], None] = lambda: None,
    *,
    write: bool = False,
) -> None:
    assert process.stderr is not None
    # Give trio a duplicate of the descriptor, because it closes the one that it gets. Nobody reads
    # stderr afterwards, but the few later lines fit in the pipe.
    async with trio.lowlevel.FdStream(os.dup(process.stderr.fileno())) as stderr:
        output = b""
        with trio.move_on_after(until - time.perf_counter()):
            while not all(words in output for words in _READY):
                chunk = await stderr.receive_some(65536)
                if not chunk:
                    raise BaselineFailed(output[-500:].decode(errors="replace"))
                output += chunk
                if _READY[1] in output:
                    opened()
    if write:
        await baseline_write(baseline, INSERT, deadline=until - time.perf_counter())
        return
    target = b"GET /db/query?level=strong&q=SELECT%201"
    await _until(baseline, member, target, b"", b'"values":[[1]]', until)


async def _until(
    baseline: Baseline, member: int, target: bytes, body: bytes, wanted: bytes, until: float
) -> None:
    """Retry until the response is a 200 without an error that contains ``wanted``."""
    head = (
        b"%s HTTP/1.1\r\nHost: baseline\r\nContent-Type: application/json\r\nContent-Length: "
        b"%d\r\n\r\n"
    )
    request = head % (target, len(body)) + body
    while time.perf_counter() < until:
        with trio.socket.socket() as sock:
            try:
                await sock.connect(("127.0.0.1", baseline.addresses[member][0]))
                sent = 0
                while sent < len(request):
                    sent += await sock.send(request[sent:])
                reply = await sock.recv(65536)
                if (
                    reply.startswith(b"HTTP/1.1 200")
                    and b'"error"' not in reply
                    and wanted in reply
                ):
                    return
            except OSError:
                pass
        await trio.sleep(_RETRY_INTERVAL)
    raise BaselineFailed(f"member {member} did not answer within the deadline")
