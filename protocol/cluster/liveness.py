"""Which nodes are alive, as this node hears them.

Only heartbeats say that a node lives, never the state of a connection. Each peer has a last-seen
time, and after three missed heartbeats it is not heard any more (R45). A coordinator must hear a
majority and be heard by one, so nobody waits for a node that is deaf (F75). A gateway is believed
only with the certificate that its node has signed for (F93). Heartbeats of another cluster are
refused (P60).
"""

from __future__ import annotations

from protocol import limits
from protocol.cluster import digest, known_nodes, rollback
from protocol.cluster.known_nodes import majority
from protocol.effects import TrustGateways
from protocol.ids import Peer
from protocol.state.node import PeerView
from protocol.turn import Turn
from protocol.wire.messages import AwayNode, Heartbeat


def is_live(turn: Turn, peer: Peer) -> bool:
    """Whether this node has heard ``peer`` within the health threshold. It always hears itself."""
    state = turn.state
    config = state.config
    if peer == config.peer:
        return True
    view = state.peers.get(peer)
    return (
        view is not None
        and turn.now - view.last_seen <= limits.HEALTH_MISSES * config.health_interval
    )


def eligible(turn: Turn, peer: Peer) -> bool:
    """Whether ``peer`` may coordinate: it may promise, hears a majority of the known nodes, and is
    heard by a majority, as far as this node knows."""
    known, peers, me = turn.state.known, turn.state.peers, turn.me
    if not is_live(turn, peer) or (turn.state.syncing if peer == me else peers[peer].syncing):
        return False
    needed = majority(len(known))
    live = [one for one in known if is_live(turn, one)]
    its_view = peers[peer].reachable if peer != me else live
    if sum([one == peer or one in its_view for one in known]) < needed:
        return False
    # ``peer`` itself is heard; so it counts as heard by this node, and by itself.
    return sum([one in (peer, me) or peer in peers[one].reachable for one in live]) >= needed


def heartbeat(turn: Turn) -> Heartbeat:
    state = turn.state
    known = tuple(peer for peer in state.known if peer == turn.me or peer in state.nodes)
    return Heartbeat(
        state.config.cluster,
        state.store,
        state.created,
        known,
        tuple(peer for peer in known if is_live(turn, peer)),
        max(0, state.config.max_databases - state.load()),
        digest.root(state),
        state.syncing,
        state.config.addresses,
        state.config.gateway,
        state.config.fingerprint,
        life=state.life,
        process=state.process,
        promised=state.promised,
        trail=state.trail,
        whole=state.whole,
        joining=tuple(peer for peer in known if peer != turn.me and not state.nodes[peer].joined),
        retired=tuple(sorted(state.retired)),
        twin=state.twin,
        away=state.config.maintenance if state.stopping else 0,
        awaited=_awaited(turn),
        decommissioning=state.decommissioning,
        zone=state.config.zone,
        stored=state.disk_stored,
    )


def _awaited(turn: Turn) -> tuple[AwayNode, ...]:
    away, now = turn.state.away, turn.now
    down = [peer for peer in turn.state.known if peer in away and not is_live(turn, peer)]
    return tuple([AwayNode(peer, away[peer] - now) for peer in down if now < away[peer]])


def _note_away(turn: Turn, sender: Peer, beat: Heartbeat) -> None:
    """Remember until when the sender is away, and others of which it knows. A node that was
    restarted has forgotten who said goodbye to it. So it believes the others, as long as it has not
    heard that node itself (R68)."""
    away = turn.state.away
    if not beat.away:
        away.pop(sender, None)
    else:
        if sender not in away:
            wish = f"wants to be back within {beat.away // limits.SECOND} s"
            turn.decide(
                "node shutting down", None, f"it was told to stop, and {wish}", "R68", peer=sender
            )
        away[sender] = turn.now + beat.away
    for one in beat.awaited:
        if one.peer in turn.state.nodes and one.peer not in turn.state.peers:
            away[one.peer] = max(away.get(one.peer, 0), turn.now + one.left)


def beat(turn: Turn, _key: str = "") -> None:
    """Send a heartbeat to everyone, including nodes that this one does not know yet."""
    turn.broadcasts.append(heartbeat(turn))
    turn.after("heartbeat", "", turn.state.config.health_interval)


def introduce(turn: Turn, coordinator: Peer) -> None:
    """A coordinator ignores answers from nodes that it does not know. So send it a heartbeat first,
    on the same stream. If the heartbeat is lost, only this node's vote is lost: the nodes to count
    are in the answer itself (P11)."""
    view = turn.state.peers.get(coordinator)
    if coordinator != turn.me and (view is None or not view.known.issuperset(turn.state.nodes)):
        turn.send(coordinator, heartbeat(turn))


def on_connected(turn: Turn, peer: Peer) -> None:
    """Send a heartbeat to a peer that has just connected, without waiting for the next beat."""
    turn.send(peer, heartbeat(turn))


def on_heartbeat(turn: Turn, sender: Peer, beat: Heartbeat) -> bool:
    """Note what the sender reports. Returns whether the sender is to be heard: it is of this
    cluster and not retired."""
    if beat.cluster != turn.state.config.cluster:
        rejected = turn.state.rejected_peers
        if sender not in rejected and len(rejected) < limits.KNOWN_NODES:
            rejected.add(sender)  # logged once: a stranger's heartbeats must not fill the log
            turn.decide(
                "heartbeat refused", None, f"it is of cluster {beat.cluster!r}", "P60", peer=sender
            )
        return False
    fresh = not is_live(turn, sender)
    if not known_nodes.admit(turn, sender, beat):
        return False
    rollback.note(turn, sender, beat)
    before = turn.state.peers.get(sender)
    turn.state.peers[sender] = PeerView(
        turn.now,
        frozenset(beat.reachable),
        gateway=beat.gateway,
        fingerprint=beat.fingerprint,
        syncing=beat.syncing,
        whole=beat.whole,
        known=frozenset(beat.known),
        process=beat.process,
        twin=beat.twin,
        decommissioning=beat.decommissioning,
        zone=beat.zone,
        stored=beat.stored,
    )
    if before is not None and (
        turn.state.retired & (before.reachable - set(beat.reachable))
        or beat.decommissioning > before.decommissioning
    ):
        # The sender is out of service, or one node more knows that a machine is gone (P50).
        turn.after("repairs", "", 0)
    if beat.fingerprint != (before.fingerprint if before is not None else b""):
        turn.act(TrustGateways(None, known_nodes.trusted_gateways(turn)))
    _note_away(turn, sender, beat)
    if fresh:
        turn.decide("node live", None, "its heartbeat arrived", "R45", peer=sender)
    return True
