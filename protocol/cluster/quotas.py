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
    """Return how many bytes the application's dropped databases may hold. 0 means unlimited. The
    result is also 0, so that nothing is deleted, while this node may not know the limit, or the
    limit is so new that a mistyped one may still be corrected."""
    unsure = state.syncing or now < state.history_grace.get(app, 0)
    return 0 if unsure else value(state, app, "size", default)


def may_create(state: NodeState, app: str, name: str) -> bool:
    """Return whether the application's limit allows it to have this database. Creations that are in
    progress on this node count against the limit."""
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
    syncing rejects the order, because it may not know the latest version, and its change would then
    silently lose."""
    state = turn.state
    app = order.app
    try:
        DatabaseName.internal_of(app, "any")
    except InvalidName as error:
        turn.answer(order.request, "invalid-name", str(error))
        return
    if state.syncing:
        turn.answer(order.request, "busy", "this node is still syncing: try again, or on another")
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
        later = f"; down now, and to apply them once they are back: {down}" if down else ""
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
    """Load the stored limits. Their age is not stored, so each size counts as new."""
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
    """Yield, in pages, all limits in the leaves that differ from ``theirs``."""
    leaves = set(digest.differing_keys(state, theirs))
    rows = sorted(state.quotas.items()) if leaves else []
    return keys.pages([limit for _, limit in rows if digest.leaf_of(limit.app) in leaves])


def of_database(state: NodeState, incarnation: str) -> int:
    """Return a database's own size limit in bytes, or 0 if it has none or is unknown."""
    record = state.records.get(incarnation)
    return 0 if record is None else record.max_size
