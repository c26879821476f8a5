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
            replica.gate.handover,
        )
    )


def open(turn: Turn, replica: Replica) -> None:  # noqa: A001
    _set(turn, replica, True)


def close(turn: Turn, replica: Replica) -> None:
    _set(turn, replica, False)


def close_for_handover(turn: Turn, replica: Replica) -> None:
    """Close the gate, and have queries wait at it. Any later change of the gate ends that."""
    _set(turn, replica, False, handover=True)


def refresh(turn: Turn, replica: Replica) -> None:
    """Begin a new generation of an open gate, which ends the workers' leases (P80)."""
    if replica.gate.open:
        _set(turn, replica, True)


def acknowledged(turn: Turn, replica: Replica) -> bool:
    """Return whether every worker knows the gate's current state."""
    return replica.gate.acks.keys() >= turn.state.workers


def _set(turn: Turn, replica: Replica, opened: bool, *, handover: bool = False) -> None:
    """Open or close the gate. Each change begins a new generation, so that earlier acknowledgements
    no longer count."""
    replica.gate.generation += 1
    replica.gate.open = opened
    replica.gate.handover = handover
    replica.gate.acks.clear()
    _notify(turn, replica)


def forget(turn: Turn, replica: Replica) -> None:
    """Notify the workers that they can forget the database, because it is asleep or dropped."""
    replica.gate.open = False
    replica.gate.handover = False
    replica.gate.acks.clear()
    replica.gate.in_flight.clear()
    turn.act(Forget(replica.incarnation))


def idle_interval(timeout: int) -> int:
    """Return the time between idle checks (µs) for a hibernation timeout. It is 0 if the timeout is
    0, which means that the database never hibernates."""
    return max(1, timeout // 4) if timeout else 0


def schedule_idle_check(turn: Turn, replica: Replica) -> None:
    """Schedule the next idle check. There are four per hibernation timeout, and one at its end.
    A paused replica gets only the last, because the others would find nothing new."""
    timeout = replica.sleeps_after(turn.state.config)
    if turn.now < replica.sleep.requested_until:
        turn.after("idle", replica.incarnation, limits.PROBE_RETRY)
    elif timeout:
        due = replica.sleep.last_used + timeout
        soon = turn.now + idle_interval(timeout)
        if due <= turn.now:
            # The chart has blocked the sleep, so checking again at once would loop.
            due = soon
        elif not _rests(replica):
            due = min(due, soon)
        turn.state.timers.set("idle", replica.incarnation, due)


def _rests(replica: Replica) -> bool:
    return replica.process.paused


def resume_idle_checks(turn: Turn, replica: Replica) -> None:
    """Return to four idle checks per hibernation timeout, because the replica is in use again."""
    if interval := idle_interval(replica.sleeps_after(turn.state.config)):
        turn.state.timers.bring_forward("idle", replica.incarnation, turn.now + interval)


def drained(turn: Turn, replica: Replica) -> bool:
    """Return whether the gate is closed, and every worker has acknowledged that with no query in
    flight."""
    return not replica.gate.open and all(
        replica.gate.acks.get(worker, 1) == 0 for worker in turn.state.workers
    )


def busy(replica: Replica) -> bool:
    return any(replica.gate.in_flight.values())


def on_worker_joined(turn: Turn, worker: int) -> None:
    turn.state.workers.add(worker)
    for replica in turn.state.replicas.values():
        if replica.gate.open or replica.gate.handover or replica.closing or replica.following:
            _notify(turn, replica, worker)


def on_worker_left(turn: Turn, worker: int) -> None:
    """Forget a worker that has left. Its queries are over, because it can no longer answer any
    client."""
    turn.state.workers.discard(worker)
    for replica in turn.state.replicas.values():
        replica.gate.acks.pop(worker, None)
        replica.gate.in_flight.pop(worker, None)
        replica.gate.readers.workers.discard(worker)


def on_exit(replica: Replica) -> None:
    replica.gate.in_flight.clear()


def distrust_files(replica: Replica) -> None:
    """Note that the replica's files may have changed since they were sealed."""
    replica.gate.readers.pristine = None
