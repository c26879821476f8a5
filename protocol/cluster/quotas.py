"""The limits that an operator sets for an application: size, databases and request rate (R69).

They are part of the directory, and share the API keys' leaves of the digest tree and their
anti-entropy (:mod:`protocol.cluster.keys`). Each limit is a last-writer-wins register with a
logical version, so a change needs no coordinator, and no wall clock picks the winner.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from protocol import limits
from protocol.cluster import digest, keys
from protocol.cluster.liveness import is_live
from protocol.effects import Limits
from protocol.ids import DatabaseName, InvalidName, Peer
from protocol.inputs import SetLimits
from protocol.state.node import NodeState
from protocol.turn import Turn
from protocol.wire.messages import SyncLimits
from protocol.wire.records import UNSET, AppLimit, LimitKind, join_limits


def value(state: NodeState, app: str, kind: LimitKind, default: int = UNSET) -> int:
    """Return one limit of an application, or ``default`` if the application has none of its own. 0
    means unlimited."""
    known = state.quotas.get(f"{app}/{kind}")
    return default if known is None or known.value == UNSET else known.value


def history_limit(state: NodeState, now: int, app: str, default: int) -> int:
    """Return how many bytes the histories of the application's dropped databases may take, or 0 for
    no limit. So that nothing is deleted by mistake, the result is also 0 while this node is
    syncing, and for a while after the size limit has changed."""
    unsure = state.syncing or now < state.history_grace.get(app, 0)
    return 0 if unsure else value(state, app, "size", default)


def may_create(state: NodeState, app: str, name: str) -> bool:
    """Return whether the application may have a database of this name without exceeding its limit
    on the number of databases. Creations that are in progress on this node count against the
    limit."""
    most = value(state, app, "databases")
    names = state.catalog.names
    if most <= 0 or f"{app}/{name}" in names:
        return True
    pending = {request.name for request in state.pending.values() if request.app == app}
    pending |= {work.name for work in state.creations.values() if work.order and work.app == app}
    new = sum(f"{app}/{pending_name}" not in names for pending_name in pending)
    return name in pending or state.catalog.per_app[app] + new < most


def on_set(turn: Turn, order: SetLimits) -> None:
    """Set an application's limits, each with a version above the known one. A node that is still
    syncing rejects the order, because it may not know the latest version, which would then silently
    override the change."""
    state = turn.state
    app = order.app
    try:
        DatabaseName.internal_of(app, "any")
    except InvalidName as error:
        turn.answer(order.request, "invalid-name", str(error))
        return
    if state.syncing:
        detail = "this node is still syncing: try again, or use another node"
        turn.answer(order.request, "busy", detail)
    elif len(state.quotas.keys() | {f"{app}/{kind}" for kind, _ in order.values}) > limits.QUOTAS:
        turn.answer(order.request, "busy", f"a cluster can store at most {limits.QUOTAS} limits")
    else:
        changed: list[AppLimit] = []
        for kind, number in order.values:
            known = state.quotas.get(f"{app}/{kind}")
            changed.append(
                AppLimit(app, kind, known.change + 1 if known else 1, state.store, number)
            )
        turn.broadcast(SyncLimits(0, 0, tuple(changed)))
        down = ", ".join(peer for peer in state.known if not is_live(turn, peer))
        later = (
            f"; these nodes are down, and will apply them when they are back: {down}"
            if down
            else ""
        )
        unused = "" if state.catalog.per_app[app] else "; it has no database yet"
        turn.answer(order.request, None, f"the limits of {app} are set{later}{unused}")


def merge(turn: Turn, sender: Peer, received: Iterable[AppLimit]) -> None:
    """Merge limits durably, and pass those that changed to the gateway."""
    changed: list[AppLimit] = []
    for limit in received:
        known = turn.state.quotas.get(limit.key)
        if known is None or (limit := join_limits(known, limit)) != known:
            _put(turn, limit)
            turn.write(f"limit/{limit.key}", limit)
            changed.append(limit)
    if changed:
        because = "an operator requested it" if sender == turn.me else f"{sender} sent them"
        turn.decide("limits changed", None, because, "R69", limits=len(changed))
        turn.act(Limits(tuple(changed)))


def load(turn: Turn, rows: list[AppLimit]) -> None:
    """Load the applications' limits from the store, at boot. The store does not say when a limit
    was set, so each size limit begins its grace period again (see :func:`history_limit`)."""
    for limit in rows:
        _put(turn, limit)
    if rows:
        turn.act(Limits(tuple(rows)))


def _put(turn: Turn, limit: AppLimit) -> None:
    state = turn.state
    if limit.kind == "size" and limit.value != value(state, limit.app, "size"):
        state.history_grace[limit.app] = turn.now + limits.HISTORY_GRACE
    digest.replace_limit(state, limit)
    state.quotas[limit.key] = limit


def differing(state: NodeState, theirs: bytes) -> Iterator[tuple[AppLimit, ...]]:
    """Yield, in pages, this node's application limits in those leaves of the digest tree that
    differ from a peer's. ``theirs`` has the peer's encoded leaves."""
    leaves = set(digest.differing_keys(state, theirs))
    rows = sorted(state.quotas.items()) if leaves else []
    return keys.pages([limit for _, limit in rows if digest.leaf_of(limit.app) in leaves])


def of_database(state: NodeState, incarnation: str) -> int:
    """Return a database's own size limit in bytes, or 0 if it has none or is unknown."""
    record = state.records.get(incarnation)
    return 0 if record is None else record.max_size
