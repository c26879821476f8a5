"""The gate that every query passes on its way to the local rqlited.

Hibernation closes it. It is drained only when each worker has acknowledged its current generation
with no query in flight (P30)."""

from __future__ import annotations

from protocol import limits
from protocol.effects import Forget, Gate
from protocol.state.replica import Replica
from protocol.turn import Turn


def _notify(turn: Turn, replica: Replica, worker: int | None = None) -> None:
    creation = replica.record.creation
    turn.act(
        Gate(
            worker,
            creation.app,
            creation.name,
            creation.incarnation,
            replica.gate.generation,
            replica.gate.open,
            replica.process.http,
            replica.process.from_seal,
        )
    )


def open(turn: Turn, replica: Replica) -> None:  # noqa: A001
    _set(turn, replica, True)


def close(turn: Turn, replica: Replica) -> None:
    _set(turn, replica, False)


def _set(turn: Turn, replica: Replica, opened: bool) -> None:
    """Each change begins a new generation, so that earlier acknowledgements no longer count."""
    replica.gate.generation += 1
    replica.gate.open = opened
    replica.gate.acks.clear()
    _notify(turn, replica)


def forget(turn: Turn, replica: Replica) -> None:
    """The database is asleep or dropped, so no worker needs to know it."""
    replica.gate.open = False
    replica.gate.acks.clear()
    replica.gate.in_flight.clear()
    turn.act(Forget(replica.incarnation))


def idle_interval(timeout: int) -> int:
    """The time between idle checks (µs), for a hibernation timeout. 0 if that is 0 (never)."""
    return max(1, timeout // 4) if timeout else 0


def schedule_idle_check(turn: Turn, replica: Replica) -> None:
    """Read rqlite's counters four times per hibernation timeout, and once at its end. They also
    show queries that bypass the gates."""
    timeout = replica.sleeps_after(turn.state.config)
    if turn.now < replica.sleep.requested_until:
        turn.after("idle", replica.incarnation, limits.PROBE_RETRY)
    elif timeout:
        due, soon = replica.sleep.last_used + timeout, turn.now + idle_interval(timeout)
        # If it is overdue, the chart has blocked the sleep. An immediate check would loop.
        turn.state.timers.set(
            "idle", replica.incarnation, min(due, soon) if due > turn.now else soon
        )


def drained(turn: Turn, replica: Replica) -> bool:
    """Whether the gate is closed, and every worker has acknowledged that with nothing in flight."""
    return not replica.gate.open and all(
        replica.gate.acks.get(worker, 1) == 0 for worker in turn.state.workers
    )


def busy(replica: Replica) -> bool:
    return any(replica.gate.in_flight.values())


def on_worker_joined(turn: Turn, worker: int) -> None:
    turn.state.workers.add(worker)
    for replica in turn.state.replicas.values():
        if replica.gate.open or replica.closing or replica.following:
            _notify(turn, replica, worker)


def on_worker_left(turn: Turn, worker: int) -> None:
    """Its queries are over: a worker that has left cannot answer anybody."""
    turn.state.workers.discard(worker)
    for replica in turn.state.replicas.values():
        replica.gate.acks.pop(worker, None)
        replica.gate.in_flight.pop(worker, None)
        replica.gate.readers.workers.discard(worker)


def on_exit(replica: Replica) -> None:
    replica.gate.in_flight.clear()


def distrust_files(replica: Replica) -> None:
    """Its files may have changed since they were sealed."""
    replica.gate.readers.pristine = None
