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
    sleep.stage = turn.advance(HIBERNATION, sleep.stage, event)
    sleep.index = -1


def begin(turn: Turn, replica: Replica, event: str, epoch: int) -> None:
    """Send the hibernation state machine the ``event`` with which this member enters the
    hibernation of ``epoch``. The member first withdraws from any earlier hibernation."""
    reset(turn, replica)
    fire(turn, replica, event)
    replica.sleep.epoch = epoch


def reset(turn: Turn, replica: Replica) -> None:
    """Withdraw this member from the sleep in which it takes part, if there is one."""
    if replica.sleep.stage != "awake":
        fire(turn, replica, "reset")
        turn.cancel("drain", replica.incarnation)


def end_round(turn: Turn, replica: Replica) -> None:
    """End the hibernation that this node coordinates. Its timers are cancelled, because they would
    otherwise end the next attempt. The members' reports that they are idle are forgotten, because
    they must not count for the next attempt either."""
    replica.sleep.round = None
    replica.sleep.idle.clear()
    turn.cancel("votes", replica.incarnation)
    turn.cancel("stops", replica.incarnation)


def end_rest(turn: Turn, replica: Replica) -> None:
    """Reset the hibernation state, and end the periodic check by which a stopped member finds out
    whether the others hibernate too. That check is needless once the replica starts, its Raft group
    is replaced, or a newer record confirms the hibernation."""
    reset(turn, replica)
    replica.sleep.resting = False
    turn.cancel("doubt", replica.incarnation)


def on_serving(turn: Turn, replica: Replica) -> None:
    """Set the time of the last use when the replica begins to serve. A start that no client has
    requested does not count as a use, because a new member would otherwise keep an unused database
    awake. If a request to hibernate has arrived during the start, its period of validity begins
    again now."""
    requested = replica.process.requested or replica.waiters
    unused = 0 if requested else replica.sleeps_after(turn.state.config)
    replica.sleep.last_used = max(replica.sleep.last_used, turn.now - unused)
    if replica.sleep.requested_until > replica.process.woken_at:
        request(turn, replica, replica.sleep.idle_after)


def on_stopping(replica: Replica) -> None:
    """Prepare for a stop for hibernation: forget what was noted about the previous stop, and any
    request to hibernate early. If the database is woken again at once, it then needs a slot like
    any other database."""
    replica.sleep.snapshot_index = -1
    replica.sleep.doubt = ""
    replica.sleep.requested_until = 0
    replica.sleep.evicted_here = False


def cancel_wake(replica: Replica) -> None:
    replica.sleep.wake_pending = False


def forget_divergence(replica: Replica) -> None:
    replica.sleep.diverged = replica.sleep.replayed = False


def forget_generation(replica: Replica) -> None:
    """Forget that the replicas have differed, because a new generation has begun. Its replicas are
    all built from the same origin, so they are equal."""
    forget_divergence(replica)
    replica.sleep.conflict = False


def request_eviction(turn: Turn, replica: Replica, idle_after: int) -> None:
    """Like :func:`request`, but also note that it is this node which needs the database's slot of
    ``max_databases``."""
    request(turn, replica, idle_after)
    replica.sleep.evicted_here = True


def end_eviction(turn: Turn, replica: Replica) -> None:
    """Cancel a full node's request that this database hibernates early, so that another database is
    chosen to free a slot. On a node that lags, the request would otherwise stay valid for most of a
    minute, and hold up that choice. An operator's request is kept."""
    if replica.sleep.idle_after:
        replica.sleep.requested_until = min(replica.sleep.requested_until, turn.now)


def request(turn: Turn, replica: Replica, idle_after: int | None = None) -> None:
    """Note that a full node or an operator wants the database to hibernate early, as soon as it has
    been unused for ``idle_after`` µs. Only an operator's request has the time 0. The request
    expires after a few seconds."""
    of_eviction = overload.stretched(turn.state, limits.SLEEP_REQUEST_TTL)
    valid = limits.SLEEP_ORDER if idle_after == 0 else of_eviction
    replica.sleep.requested_until = turn.now + valid
    if idle_after is not None:
        replica.sleep.idle_after = idle_after
