"""API keys, replicated to every node as part of the directory.

A key is immutable except for its revocation, which is final. No key is ever deleted, so a revoked
one cannot come back (P23, R36). Such values merge in any order, so even a partitioned
node can create and revoke keys, without a coordinator. Changes are broadcast, and anti-entropy
repairs a lost broadcast (:mod:`protocol.cluster.directory_sync`).

The engine knows only a key's digest; the runtime generates its text. The engine has no wall clock,
so gateways check expiry, and :mod:`runtime.node.admin.applications` limits the number of valid
keys.
"""

from __future__ import annotations

from collections.abc import Iterator

from attrs import evolve

from protocol import limits
from protocol.cluster import digest, liveness
from protocol.effects import Keys
from protocol.ids import Peer
from protocol.inputs import CreateKey, RevokeKey
from protocol.state.node import NodeState
from protocol.turn import Turn
from protocol.wire.messages import KeyUpdate
from protocol.wire.records import ApiKey, join_keys

# --- an operator's commands -----------------------------------------------------------------------


def on_create(turn: Turn, order: CreateKey) -> None:
    """Create a key. The order is rejected if the key is invalid, or if its id is taken. In the
    latter case, a retry generates another id."""
    state = turn.state
    try:
        key = ApiKey(
            order.id,
            order.sha256,
            order.app,
            order.scope,
            order.expires,
            order.name,
            state.store,
            databases=order.databases,
            row_limit=order.row_limit,
        )
    except ValueError as error:
        turn.answer(order.request, "rejected", str(error))
        return
    if any(known.id == key.id for known in state.keys.values()):
        turn.answer(order.request, "rejected", f"there is a key {key.id} already: try again")
    else:
        turn.broadcast(KeyUpdate(key))
        detail = f"key {key.id} of {_owner(key)} is created, scope {key.scope}"
        turn.answer(order.request, None, detail + _unreachable(turn, "learn of"))


def on_revoke(turn: Turn, order: RevokeKey) -> None:
    """Revoke the API key with the order's id. Ids are short, so two keys may have the same one, and
    then both are revoked."""
    matching = [key for key in turn.state.keys.values() if key.id == order.id]
    if not matching:
        syncing = (
            "; this node is still syncing, and may not know it yet" if turn.state.syncing else ""
        )
        turn.answer(order.request, "rejected", f"no key {order.id[:64]!r} is known here{syncing}")
        return
    unrevoked = [key for key in matching if not key.revoked]
    for key in unrevoked:
        turn.broadcast(KeyUpdate(evolve(key, revoked=True)))
    result = f"is revoked{_unreachable(turn, 'refuse')}" if unrevoked else "was revoked before"
    turn.answer(order.request, None, f"key {order.id} of {_owner(matching[0])} {result}")


def _owner(key: ApiKey) -> str:
    return key.app or "the cluster"


def _unreachable(turn: Turn, verb: str) -> str:
    """Return a clause for the operator's response that names the nodes that are down, and says that
    they will ``verb`` the key when they are back (R61). It is empty if all nodes are live."""
    down = [peer for peer in turn.state.known if not liveness.is_live(turn, peer)]
    return (
        f"; these nodes are down, and will {verb} it when they are back: {', '.join(down)}"
        if down
        else ""
    )


# --- keys of other nodes --------------------------------------------------------------------------


def on_update(turn: Turn, sender: Peer, message: KeyUpdate) -> None:
    merge(turn, sender, (message.key,))


def merge(turn: Turn, sender: Peer, keys: tuple[ApiKey, ...]) -> None:
    """Merge these keys durably, and send those that changed to the gateway workers."""
    state = turn.state
    changed: list[ApiKey] = []
    new = 0
    because = "an operator requested it" if sender == turn.me else f"{sender} sent it"
    for key in keys:
        known = state.keys.get(key.digest)
        joined = key if known is None else join_keys(known, key)
        if joined == known:
            continue
        digest.replace_key(state, joined)
        state.keys[key.digest] = joined
        turn.write(f"key/{key.digest}", joined)
        changed.append(joined)
        new += known is None
        if known is not None and joined.revoked and not known.revoked:
            turn.decide("key revoked", None, because, "P23", key=joined.id, app=joined.app)
    if new and sender == turn.me:
        turn.decide("key created", None, because, "P23", key=keys[0].id, app=keys[0].app)
    elif new:
        turn.decide("keys learned", None, because, "P23", keys=new)
    if changed:
        notify_workers(turn, tuple(changed))


def differing(state: NodeState, theirs: bytes) -> Iterator[tuple[ApiKey, ...]]:
    """Yield, in pages, this node's API keys in those leaves of the digest tree that differ from a
    peer's. ``theirs`` has the peer's encoded leaves."""
    leaves = set(digest.differing_keys(state, theirs))
    if leaves:
        yield from pages(
            [key for _, key in sorted(state.keys.items()) if digest.key_leaf_of(key) in leaves]
        )


def pages[T](rows: list[T]) -> Iterator[tuple[T, ...]]:
    for at in range(0, len(rows), limits.KEYS_PAGE):
        yield tuple(rows[at : at + limits.KEYS_PAGE])


# --- this node's gateway --------------------------------------------------------------------------


def notify_workers(turn: Turn, changed: tuple[ApiKey, ...]) -> None:
    """Send these keys to every worker, and report whether this node may still lack other keys
    (P61)."""
    if turn.state.workers:
        turn.act(Keys(None, changed, not turn.state.syncing))


def notify_worker(turn: Turn, worker: int) -> None:
    """Send all API keys to a gateway worker that has just connected, in pages. A last, empty
    message says whether the list is complete, which it is not while this node is syncing."""
    for page in pages([key for _, key in sorted(turn.state.keys.items())]):
        turn.act(Keys(worker, page, False))
    turn.act(Keys(worker, (), not turn.state.syncing))


# --- after a restart ------------------------------------------------------------------------------


def load(state: NodeState, rows: list[ApiKey]) -> None:
    """Add the API keys from this node's store to its state and its digest tree, at boot."""
    for key in rows:
        digest.replace_key(state, key)
        state.keys[key.digest] = key
