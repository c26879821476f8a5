"""Drives :mod:`protocol.charts.hibernation`, and makes every change to a replica's sleep state that
another folder needs. It sends no message, so any file may import it."""

from __future__ import annotations

from protocol import limits
from protocol.charts.hibernation import HIBERNATION
from protocol.local import overload
from protocol.state.replica import Replica
from protocol.turn import Turn


def fire(turn: Turn, replica: Replica, event: str) -> None:
    sleep = replica.sleep
    sleep.stage, sleep.index = turn.advance(HIBERNATION, sleep.stage, event), -1


def begin(turn: Turn, replica: Replica, event: str, epoch: int) -> None:
    """Let this member take part in the sleep of ``epoch``, in place of any earlier sleep."""
    reset(turn, replica)
    fire(turn, replica, event)
    replica.sleep.epoch = epoch


def reset(turn: Turn, replica: Replica) -> None:
    """Withdraw this member from the sleep in which it takes part, if there is one."""
    if replica.sleep.stage != "awake":
        fire(turn, replica, "reset")
        turn.cancel("drain", replica.incarnation)


def end_round(turn: Turn, replica: Replica) -> None:
    """End the sleep that this node coordinates. Its deadlines are cancelled, because they would
    otherwise end the next sleep. Earlier reports of idleness must not count for the next sleep
    either."""
    replica.sleep.round = None
    replica.sleep.idle.clear()
    turn.cancel("votes", replica.incarnation)
    turn.cancel("stops", replica.incarnation)


def end_rest(turn: Turn, replica: Replica) -> None:
    """Stop waiting for news of the sleep, because the replica starts or a newer record confirms
    that it hibernates."""
    reset(turn, replica)
    replica.sleep.resting = False
    turn.cancel("doubt", replica.incarnation)


def on_serving(turn: Turn, replica: Replica) -> None:
    """Set the time of the last use when the replica begins to serve. A start that no client has
    requested does not count as a use, because a new member would otherwise keep an unused database
    awake. A request to hibernate that has waited for this start is valid from now on."""
    requested = replica.process.requested or replica.waiters
    unused = 0 if requested else replica.sleeps_after(turn.state.config)
    replica.sleep.last_used = max(replica.sleep.last_used, turn.now - unused)
    if replica.sleep.requested_until > replica.process.woken_at:
        request(turn, replica, replica.sleep.idle_after)


def on_stopping(replica: Replica) -> None:
    """Forget the previous stop, and any request to hibernate. If the database is woken again at
    once, it needs a slot like any other database."""
    replica.sleep.snapshot_index = -1
    replica.sleep.doubt = ""
    replica.sleep.requested_until = 0
    replica.sleep.evicted_here = False


def cancel_wake(replica: Replica) -> None:
    replica.sleep.wake_pending = False


def forget_divergence(replica: Replica) -> None:
    replica.sleep.diverged = replica.sleep.replayed = False


def forget_generation(replica: Replica) -> None:
    """Forget all differences between the replicas. Those of a new generation are built from one
    origin, so they are equal."""
    forget_divergence(replica)
    replica.sleep.conflict = False


def request_eviction(turn: Turn, replica: Replica, idle_after: int) -> None:
    """Like :func:`request`, for an eviction that this node has decided on."""
    request(turn, replica, idle_after)
    replica.sleep.evicted_here = True


def end_eviction(turn: Turn, replica: Replica) -> None:
    """Let the request of an eviction expire, so that another database is chosen. On a node that
    lags, it would otherwise hold up other evictions for most of a minute."""
    if replica.sleep.idle_after:
        replica.sleep.requested_until = min(replica.sleep.requested_until, turn.now)


def request(turn: Turn, replica: Replica, idle_after: int | None = None) -> None:
    """Note that an eviction or an operator wants the database to hibernate, once it has been unused
    for ``idle_after`` µs. That time is 0 only for an operator."""
    of_eviction = overload.stretched(turn.state, limits.SLEEP_REQUEST_TTL)
    valid = limits.SLEEP_ORDER if idle_after == 0 else of_eviction
    replica.sleep.requested_until = turn.now + valid
    if idle_after is not None:
        replica.sleep.idle_after = idle_after
