"""Stops a ready rqlited with SIGSTOP, and continues it.

The engine decides when (:mod:`protocol.replica.pause`). Reads of a paused database rely on the end
of the log that this module reports, so it is read only after every thread has stopped (P80).

See ``specs/design/hibernation.md#pausing``.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio

from protocol import limits
from protocol.wire.records import LogEnd
from runtime.machine import threads
from runtime.rqlited import raft, raft_log
from runtime.rqlited.http import Paused, RqliteError
from runtime.rqlited.running import Run

_TIMEOUT_S: Final = 10.0
"""Seconds for a whole attempt to stop a process."""
_CATCH_UP_S: Final = 1.0
"""How long a follower may take to store the last entry that its leader has sent."""
_POLL_S: Final = 0.002
_RESUME_S: Final = limits.RESUME_TIMEOUT / limits.SECOND


async def stop(
    run: Run, voters: tuple[str, ...], expected: LogEnd | None, on_needed: Callable[[], None]
) -> LogEnd | None:
    """Run a :class:`protocol.effects.Pause`.

    Args:
        expected: The end that a follower's log must have, or None for the leader.
        on_needed: Is called while a request waits for the paused process.

    Returns:
        The end of the stopped process's log, or None if the process goes on running.
    """
    if run.paused:  # Its last resume has not ended yet.
        return None
    with trio.move_on_after(_TIMEOUT_S), suppress(RqliteError, ChildProcessError):
        async with run.probe_lock:
            store = await run.http.store(_TIMEOUT_S)
            if store.voters != voters or store.copying or store.leads != (expected is None):
                return None
            end = await _log_end(run, expected)
            if expected is None and end.index != store.fsm_index:
                # An election's entry is never applied, so have one follow it that is.
                await run.http.strong_read(_TIMEOUT_S)
                return None
            if await _has_write_after(run, store.fsm_index):
                # Reads of this follower's own replica would lack the write until the next resume.
                return None
            await run.verify(_TIMEOUT_S)  # Reads of a paused replica pass no barrier.
            if expected in (None, end) and not _is_busy(run):
                paused = Paused(store, on_needed)
                run.http.paused, run.paused_under = paused, run.leader
                _send(run, signal.SIGSTOP)
                await _stopped(run)
                paused.stopped = True
                if await _log_end(run) == end:
                    return end
    resume(run)
    return None


def _is_busy(run: Run) -> bool:
    return bool(run.http.active) or run.snapshot_lock.locked() or run.terminated or run.killed


async def _has_write_after(run: Run, index: int) -> bool:
    return await threads.run(raft_log.has_write_after, run.files, index, abandon_on_cancel=True)


async def _log_end(run: Run, awaited: LogEnd | None = None) -> LogEnd:
    """Return the end of the log, after a short wait if it is before ``awaited``."""
    until = trio.current_time() + _CATCH_UP_S
    while True:
        term, index = await threads.run(raft_log.end_of, run.files, abandon_on_cancel=True)
        end = LogEnd(run.spec.generation, term, index)
        if awaited is None or end >= awaited or trio.current_time() >= until:
            return end
        await trio.sleep(10 * _POLL_S)


async def _stopped(run: Run) -> None:
    """Wait until all threads have stopped. Raises ChildProcessError if the process was reaped."""
    while not _is_stopped(run):  # noqa: ASYNC110 (trio reports only the exit of a child)
        await trio.sleep(_POLL_S)


def _is_stopped(run: Run) -> bool:
    assert run.process is not None
    return os.waitid(os.P_PID, run.process.pid, os.WSTOPPED | os.WNOHANG | os.WNOWAIT) is not None


def check(run: Run) -> None:
    """Have a database resumed if somebody else has sent SIGCONT to its paused process, such as an
    operator who thaws all processes of the machine. The process would otherwise count as paused
    while it runs for election."""
    paused = run.http.paused
    with suppress(ChildProcessError):
        if paused is not None and paused.stopped and not _is_stopped(run):
            paused.on_needed()


def _send(run: Run, number: signal.Signals) -> None:
    # trio's Process does not signal a process that was reaped.
    if run.process is not None:
        run.process.send_signal(number)


def _continue(run: Run) -> None:
    run.resumed_at = trio.current_time()
    _send(run, signal.SIGCONT)


def resume(run: Run) -> None:
    """Continue a process if it is paused, and leave any election to Raft."""
    if run.paused:
        _continue(run)
        run.http.end_pause()


async def resume_and_campaign(run: Run, on_requested: Callable[[], None]) -> None:
    """Continue a paused process, and have it campaign. ``on_requested`` is called once it has
    requested its votes, or that has failed. The node's requests wait on until there is a leader,
    since they would fail during the election."""
    try:
        term = (await _log_end(run)).term
        elected = run.leader_logged = trio.Event()
        _continue(run)
        await raft.campaign_ahead(run, term)
        on_requested()
        with trio.move_on_after(_RESUME_S):
            await elected.wait()
    finally:
        run.http.end_pause()


def changes_leader(run: Run, leader: str) -> bool:
    """Note a leader that rqlited has logged, which is empty for none, and return whether the
    workers have to know. A resume loses the leader and elects it again. They would take that for a
    failover: a follower's would abandon their forwarded requests. A follower often loses its
    leader twice, because it first gets a heartbeat of the old term. So the resume is over after a
    time, not with the first leader."""
    if leader not in ("", run.paused_under):
        run.paused_under = None
    return run.paused_under is None or trio.current_time() >= run.resumed_at + _RESUME_S
