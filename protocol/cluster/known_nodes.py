"""The set of nodes over which majorities are counted.

A node is *known* once its own heartbeat, or a node whose store is whole, names it. It has *joined*
once its store was whole, because only then can it have taken part in a decision (P61). A node whose
store is not whole cannot make others known, so a new node's configuration never spreads. Only this
cluster's heartbeats count, so two clusters never merge (P60).

The set shrinks only when an operator retires a node (P64). Retired nodes form a grow-only set, so
concurrent retirements converge. Retirement needs no majority, because the dead nodes may have been
one. So retiring a node that is only partitioned splits the cluster. A retired node is
ignored, and stops when it learns of it. If two nodes retire each other, at most one goes on.

A node's *store* is its metadata database. It is *whole* if it has all promises that the node has
ever made. A new store becomes whole when it has first synced with a majority.
"""

from __future__ import annotations

from attrs import evolve

from protocol import limits
from protocol.effects import Halt, TrustGateways
from protocol.ids import Peer
from protocol.inputs import Retire
from protocol.state.node import NodeState
from protocol.turn import Turn
from protocol.wire.messages import Heartbeat, KnownNode
from protocol.wire.records import Record, enough
from protocol.wire.rows import Known, Retired


def majority(of: int) -> int:
    """Return the smallest number that is more than half of ``of``."""
    return of // 2 + 1


def count(turn: Turn) -> None:
    """Recompute ``state.known``. It consists of this node, the configured nodes and the nodes that
    it has learned of, without those that are retired."""
    state = turn.state
    state.known = tuple(sorted({turn.me, *state.config.known, *state.nodes} - state.retired))


def joined(turn: Turn) -> set[Peer]:
    """Return the other known nodes that have joined the cluster, which means that they may have
    completed a sync, and so may have taken part in decisions."""
    return {peer for peer, row in turn.state.nodes.items() if row.joined}


def may_have_voted(turn: Turn) -> set[Peer]:
    """Return the other nodes over which a syncing node counts its majority: the joined ones, except
    those that cannot have voted.

    A peer cannot have voted if it has responded that it is still joining, and no earlier store of
    it is known. Such a peer has counted this node since that response (P61)."""
    nodes = turn.state.nodes
    unjoined = turn.state.unjoined
    on_first_store = {
        peer
        for peer, store in unjoined.items()
        if store and peer in nodes and nodes[peer].life <= 1
    }
    return {
        peer
        for peer in joined(turn)
        if peer not in on_first_store or nodes[peer].store not in ("", unjoined[peer])
    }


def admit(turn: Turn, sender: Peer, beat: Heartbeat) -> bool:
    """Update the known and the retired nodes from a heartbeat, durably. Returns False if the
    heartbeat must be ignored, because its sender is retired or the cluster has too many nodes."""
    because = f"{sender} knows that an operator retired it"
    if turn.me in beat.retired:
        # The report counts even if its sender is retired, because the other nodes now ignore this
        # one.
        retire(turn, turn.me, because=because)
    if sender in turn.state.retired:
        return False
    if beat.retired:
        retire(turn, *beat.retired, because=because)
    if not _note(turn, sender, beat.whole):
        return False
    if beat.whole:
        for peer in beat.known:
            _note(turn, peer, peer not in beat.joining)
    return True


def _note(turn: Turn, peer: Peer, has_joined: bool) -> bool:
    """Add ``peer`` to the known nodes, or mark it as joined. Returns False if it cannot be added:
    it is this node, is retired, or would exceed ``KNOWN_NODES``."""
    state = turn.state
    row = state.nodes.get(peer)
    if row is not None:
        if has_joined and not row.joined:
            write(turn, evolve(row, joined=True))
        return True
    if peer == turn.me or peer in state.retired:
        return False
    if len(state.known) >= limits.KNOWN_NODES and peer not in state.known:
        if peer not in state.rejected_peers and len(state.rejected_peers) < limits.KNOWN_NODES:
            state.rejected_peers.add(peer)
            turn.decide(
                "node not admitted", None, f"{limits.KNOWN_NODES} nodes are known", "P64", peer=peer
            )
        return False
    write(turn, Known(peer, has_joined))
    count(turn)
    turn.decide("node joined", None, "its heartbeat carries this cluster's id", "P60", peer=peer)
    return True


def counted(turn: Turn) -> tuple[KnownNode, ...]:
    """Return the other known nodes, each with its newest known store, for a response to a creation
    or a sync. The list is part of that response, because a separate message could be lost (P11,
    P61)."""
    nodes = turn.state.nodes
    return tuple(
        [
            KnownNode(peer, nodes[peer].store, nodes[peer].life, nodes[peer].joined)
            for peer in sorted(nodes)
        ]
    )


def may_join(turn: Turn, peer: Peer) -> None:
    """Mark a peer as joined, because this node is about to send it its directory. That may complete
    the peer's first sync, and the heartbeat that says so may be lost."""
    _note(turn, peer, True)


def add_known(turn: Turn, named: tuple[KnownNode, ...]) -> tuple[Peer, ...]:
    """Add the nodes that a peer's response lists to the known nodes, and note any newer store of
    theirs. Returns the nodes that were not known before."""
    state = turn.state
    new: list[Peer] = []
    for node in named:
        before = node.peer in state.nodes
        if not _note(turn, node.peer, node.joined):
            continue
        if not before:
            new.append(node.peer)
        row = state.nodes[node.peer]
        if node.life == row.life and node.store and row.store and node.store != row.store:
            # Two stores of one peer have the same life number, and nobody can say which is the
            # later one. Raising the number makes both outdated, so the peer must begin a new store.
            write(turn, Known(node.peer, row.joined, life=row.life + 1))
        elif (node.life, node.store) > (row.life, row.store):
            write(turn, Known(node.peer, row.joined, node.store, node.life))
    return tuple(new)


def counts(turn: Turn, peer: Peer, life: int) -> bool:
    """Return whether a response of ``peer`` counts for a majority. ``life`` is the number of the
    store from which it responded. The response no longer counts once the peer is retired, or has
    lost that store and its promises (P62)."""
    row = turn.state.nodes.get(peer)
    return peer in turn.state.known and (row is None or life >= row.life)


def write(turn: Turn, row: Known) -> None:
    before = turn.state.nodes.get(row.peer)
    if before is not None and 0 < before.life < row.life:
        # The peer has lost the store in which it knew this node, so it would not name this node to
        # the next one that syncs. The earlier sync with it therefore no longer counts.
        turn.state.synced.discard(row.peer)
    turn.state.nodes[row.peer] = row
    turn.write(f"known/{row.peer}", row)


def quorum_lost(state: NodeState, record: Record, without_data: tuple[Peer, ...] = ()) -> bool:
    """Return whether the members that are neither retired nor ``without_data`` are too few for a
    quorum. If so, the database cannot serve again unless an operator recovers it."""
    return not enough({*record.peers}.difference(state.retired, without_data), record)


def trusted_gateways(turn: Turn) -> tuple[bytes, ...]:
    """Return the fingerprints of the certificates of the other nodes' gateways, as their signed
    heartbeats have announced them."""
    views = turn.state.peers
    return tuple(
        sorted({views[peer].fingerprint for peer in turn.state.known if peer in views} - {b""})
    )


def notify_worker(turn: Turn, worker: int) -> None:
    """Tell a worker that has just joined which gateways of other nodes it may trust."""
    if fingerprints := trusted_gateways(turn):
        turn.act(TrustGateways(worker, fingerprints))


def retire(turn: Turn, *peers: Peer, because: str) -> None:
    """Remove these nodes from the cluster permanently. This node stops if it is one of them."""
    state = turn.state
    new = [peer for peer in sorted(set(peers)) if peer not in state.retired]
    for peer in new:
        state.retired.add(peer)
        turn.write(f"retired/{peer}", Retired(peer))
        if state.nodes.pop(peer, None) is not None:
            turn.erase(f"known/{peer}")
        state.peers.pop(peer, None)
        state.exchanges.pop(peer, None)
        turn.decide("node retired", None, because, "P64", peer=peer)
    if new:
        count(turn)
        turn.act(TrustGateways(None, trusted_gateways(turn)))
        # Announce the retirement at once, because other nodes and databases wait for it.
        turn.after("heartbeat", "", 0)
        halt_if_retired(turn)


def halt_if_retired(turn: Turn) -> None:
    """Stop this node if it is retired. This is also called at boot, because a supervisor may
    restart a retired node."""
    if turn.me in turn.state.retired:
        turn.act(Halt("an operator retired this node: its peer id cannot rejoin the cluster"))


def on_retire(turn: Turn, order: Retire) -> None:
    """Retire a node for an operator. The order is rejected if it names this node, which could not
    announce its own retirement. It is also rejected for an unknown peer, so that a mistyped id is
    noticed."""
    state = turn.state
    peer = order.peer
    if peer == turn.me:
        turn.answer(
            order.request,
            "rejected",
            "a node does not retire itself: give the command to another one",
        )
    elif peer in state.retired:
        turn.answer(order.request, None, f"{peer} was retired before")
    elif peer not in state.known:
        turn.answer(
            order.request,
            "rejected",
            f"{peer} is not a known node; the nodes are {', '.join(state.known)}",
        )
    elif len(state.retired) >= limits.RETIRED:
        turn.answer(
            order.request,
            "rejected",
            f"{limits.RETIRED} nodes are retired, which is the most that a cluster can store",
        )
    else:
        memberships = sum(record.member(peer) is not None for record in state.records.values())
        retire(turn, peer, because="an operator says that it is gone for good")
        affected = (
            f"databases with a member there: {memberships}"
            if memberships
            else "no database had a member there"
        )
        turn.answer(
            order.request,
            None,
            f"{peer} is retired for good; {len(state.known)} nodes are known; {affected}",
        )
