"""Measures whether this node is short of CPU time, and names the two degrees of that.

The measure is the *lag*: how late the node handles its own deadlines, on average. A database that
runs takes CPU time even while nobody uses it, and a slow one takes more, for elections and retries.
So beyond some number of running databases, a machine would never recover
(``specs/design/overload.md#short-of-cpu-time``).

- A node that *lags* puts off what can wait. It runs fewer starts and pre-votes at a time, and lets
  paused databases stay awake.
- A node is *strained* if it lags more, and many databases run. Then it rejects wakes and creations,
  its gateway workers shed load, and it rarely checks a leader for a slow query. All that ends as
  soon as enough databases have paused."""

from __future__ import annotations

from collections import Counter

from protocol import limits
from protocol.state.node import NodeState
from protocol.state.replica import Replica


def note_lateness(state: NodeState, now: int) -> None:
    """Update the lag, if a deadline is due."""
    deadline = state.timers.deadline
    if deadline is None or now < deadline:
        return
    # A quiet node has few deadlines, so its average also has to fall with time.
    state.lag >>= max(0, deadline - state.lag_at) // limits.LAG_HALF_LIFE
    state.lag_at = now
    state.lag += (min(now - deadline, limits.LAG_COUNTED) - state.lag) // limits.LAG_OF


def lags(state: NodeState) -> bool:
    return state.lag >= limits.LAG_STEP


def stretched(state: NodeState, timeout: int) -> int:
    """Return a timeout whose expiry causes work, lengthened by this node's own lag (µs). A slow
    node must not take its own slowness for another's failure (Lifeguard, Dadgar and others 2018).
    The factor is bounded, so that a node that always lags still notices failures."""
    return timeout * min(1 + state.lag // limits.LAG_STEP, limits.MOST_STRETCH)


def start_slots(state: NodeState) -> int:
    """Return how many starts may run at a time. Starts take all the CPU time that they can get, so
    a node that lags halves their number, which leaves time for queries and pauses."""
    starts = state.config.starts
    return min(starts, max(1, starts >> state.lag // limits.LAG_STEP))


def strained(state: NodeState, app: str = "") -> bool:
    """Return whether this node is strained. If ``app`` is given, the result is False when most of
    the running databases belong to one other application, which could otherwise lock it out."""
    if state.lag < limits.LAG:
        return False
    apps = _running_by_app(state)
    if apps.total() <= state.config.starts * limits.LIGHT:
        return False
    most, count = apps.most_common(1)[0]
    return app in ("", most) or 2 * count <= apps.total()


def running(state: NodeState) -> int:
    """Return how many databases take CPU time, whether or not anybody uses them."""
    return _running_by_app(state).total()


def _running_by_app(state: NodeState) -> Counter[str]:
    started = [state.replicas[incarnation] for incarnation in state.awake - state.queued_starts]
    return Counter(replica.record.creation.app for replica in started if _takes_cpu(replica))


def _takes_cpu(replica: Replica) -> bool:
    """A sole member sends nothing. It is never paused either, so if it counted, nothing would end
    the strain."""
    alone = len(replica.record.members) == 1
    return not (replica.process.ready if alone else replica.process.paused)
