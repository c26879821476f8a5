"""Opens and closes a replica's *gate*, which every query must pass in a gateway worker.

A closed gate admits no new query, as is needed before a hibernation. Each change of a gate has a
number, its *revision*. A closed gate is *drained* only when every worker has acknowledged the
latest revision, and has no query in flight (P30)."""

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
            replica.gate.revision,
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
    """Close the gate for a change of leader. New queries then wait at it, and do not try another
    member, until the gate is next opened or closed."""
    _set(turn, replica, False, handover=True)


def refresh(turn: Turn, replica: Replica) -> None:
    """If the gate is open, send it to the workers again under a new revision. That ends their
    read leases (P80), and makes them report their queries in flight."""
    if replica.gate.open:
        _set(turn, replica, True)


def acknowledged(turn: Turn, replica: Replica) -> bool:
    """Return whether every worker knows the gate's current state."""
    return replica.gate.acks.keys() >= turn.state.workers


def _set(turn: Turn, replica: Replica, opened: bool, *, handover: bool = False) -> None:
    """Open or close the gate. Each change begins a new revision, so that earlier acknowledgements
    no longer count."""
    replica.gate.revision += 1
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
    """Schedule the next check of whether the database is idle enough to hibernate. There are four
    checks within each hibernation timeout, and one at its end. A paused replica is checked only at
    the end, because earlier checks would find nothing new. While an early hibernation is requested,
    the checks come every ``PROBE_RETRY`` instead."""
    timeout = replica.sleeps_after(turn.state.config)
    if turn.now < replica.sleep.requested_until:
        turn.after("idle", replica.incarnation, limits.PROBE_RETRY)
    elif timeout:
        due = replica.sleep.last_used + timeout
        soon = turn.now + idle_interval(timeout)
        if due <= turn.now:
            # The timeout has passed, but something keeps the database awake. Checking again at once
            # would be a busy loop.
            due = soon
        elif not _rests(replica):
            due = min(due, soon)
        turn.state.timers.set("idle", replica.incarnation, due)


def _rests(replica: Replica) -> bool:
    """Return whether the replica needs no idle check before its hibernation timeout ends."""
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
    """Return whether any worker has reported a query in flight on this replica."""
    return any(replica.gate.in_flight.values())


def on_worker_joined(turn: Turn, worker: int) -> None:
    turn.state.workers.add(worker)
    for replica in turn.state.replicas.values():
        if replica.gate.open or replica.gate.handover or replica.closing or replica.following:
            _notify(turn, replica, worker)


def on_worker_left(turn: Turn, worker: int) -> None:
    """Forget a gateway worker that has exited. Its queries no longer count as in flight, because it
    cannot answer any client now."""
    turn.state.workers.discard(worker)
    for replica in turn.state.replicas.values():
        replica.gate.acks.pop(worker, None)
        replica.gate.in_flight.pop(worker, None)
        replica.gate.readers.workers.discard(worker)


def on_exit(replica: Replica) -> None:
    replica.gate.in_flight.clear()


def distrust_files(replica: Replica) -> None:
    """Stop assuming that the replica's files are as its last hibernation left them, because an
    rqlited may have run on them since. They may then not be read during the next start."""
    replica.gate.readers.pristine = None
