"""Measures how slow this node is, and derives timeouts and the number of starts from that.

The measure is the *lag*: how late the node handles its own deadlines, on average. A node that lags
waits longer before it suspects a failure, and begins fewer wakes and creations at a time. So
slowness never causes more work (``specs/design/overload.md``)."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from protocol import limits
from protocol.state.node import NodeState
from protocol.turn import Turn
from protocol.wire.messages import Shortage

CROWDED: Final = "other databases are starting on this node: retry later"


def note_lateness(state: NodeState, previous: int, now: int) -> None:
    """Update the lag, if a deadline is due. ``previous`` is the time of the last step."""
    deadline = state.timers.deadline
    # A timer without a delay expires within the driver's batch, however late that batch is.
    if deadline is None or not previous < deadline <= now:
        return
    # A quiet node has few deadlines, so its average also has to fall with time.
    state.lag >>= max(0, deadline - state.lag_at) // limits.LAG_HALF_LIFE
    state.lag_at = now
    # A very slow node has few too, so a delay counts for more if it confirms earlier ones.
    counted = min(now - deadline, max(limits.LAG_COUNTED, limits.LAG_OF * state.lag))
    state.lag = min(state.lag + (counted - state.lag) // limits.LAG_OF, limits.LAG_COUNTED)


def keep_measuring(turn: Turn) -> None:
    """Set a deadline only to see how late it is. Queries set no timer that usually expires, so a
    node would not notice an overload that comes from them."""
    if not turn.state.timers.is_set("lag", ""):
        turn.after("lag", "", limits.LAG_INTERVAL)


def on_timer(_turn: Turn, _key: str) -> None:
    """Do nothing, because :func:`note_lateness` has already seen this deadline."""


def lags(state: NodeState) -> bool:
    return state.lag >= limits.LAG_STEP


def stretched(state: NodeState, timeout: int) -> int:
    """Return a timeout whose expiry causes work, lengthened by this node's own lag (µs). A slow
    node must not take its own slowness for another's failure (Lifeguard, Dadgar and others 2018).
    The lag is bounded, so that a node that always lags still notices failures."""
    return timeout * (1 + state.lag // limits.LAG_STEP)


def start_slots(state: NodeState) -> int:
    """Return how many starts may run at a time. Starts take all the CPU time that they can get, so
    a node that lags halves their number, which leaves time for queries and pauses."""
    starts = state.config.starts
    return min(starts, max(1, starts >> state.lag // limits.LAG_STEP))


def most_starts(state: NodeState) -> int:
    """Return how many starts may run at a time, including those that other nodes have admitted."""
    return state.config.starts * limits.FOLLOWED_STARTS


def shortage(turn: Turn, app: str, *, remote: bool = False) -> tuple[Shortage, str] | None:
    """Return an error if this node has no CPU time for a further wake or creation of ``app``, or
    else None. ``remote`` means that another node has admitted it already."""
    under_way = list(_under_way(turn))
    limit = start_slots(turn.state)
    if remote:
        limit = most_starts(turn.state)
    elif app not in under_way:
        # The starts of other applications and nodes could otherwise keep this one out for ever.
        limit *= limits.FOLLOWED_STARTS
    taken = len(under_way) + (0 if remote else _cooling_down(turn, app))
    return ("busy", CROWDED) if taken >= limit else None


def _cooling_down(turn: Turn, app: str) -> int:
    """Return how many starts of this application still count after their end. Starts take all the
    CPU time that they can get, so without pauses even a few would keep an overloaded node slow. Its
    elections would then need several attempts, and hardly any wake would finish."""
    state = turn.state
    if state.lag <= limits.LAG:
        return 0
    since = turn.now - limits.COOLDOWN_LAGS * (state.lag - limits.LAG)
    replicas = (state.replicas[incarnation] for incarnation in state.awake)
    return sum(
        replica.process.ready and replica.process.ready_at > since
        for replica in replicas
        if replica.record.creation.app == app
    )


def _under_way(turn: Turn) -> Iterator[str | None]:
    """Yield an item for each wake and creation, from its first message until its database serves.
    The item is its application if a client of this node waits for it, and otherwise None. One that
    takes longer than the lag explains is left out, because it probably waits for a member."""
    state = turn.state
    recently = turn.now - stretched(state, limits.START_SHARE)
    for incarnation in state.awake:
        replica = state.replicas[incarnation]
        if replica.starting and replica.process.requested and replica.process.woken_at > recently:
            yield replica.record.creation.app if replica.waiters else None
    for creation in state.pending.values():
        if not creation.waits and creation.begun > recently:
            yield creation.app
    for incarnation, seeking in state.seeking.items():
        if seeking.epoch and seeking.begun > recently:
            yield state.records[incarnation].creation.app
