"""Stops two processes that run under one peer id (P63).

Each process puts a random id in its heartbeats. Neither receives the other's, because the network
drops messages with one's own signature. So a peer that sees one process, another, and the first
again broadcasts that. The node concerned then names the other as its *twin* in its heartbeats.

A report alone proves nothing, because a dead predecessor's heartbeat may arrive arbitrarily late.
But a process that *names this one* as its twin was alive after this one started. No delay,
duplication, reordering or fast restart can produce that. The first process to learn that it is
named sends one more heartbeat, which names the other, and stops. So the other stops too.

A lying peer can stop a node this way. It could also retire it: every holder of the cluster's secret
is trusted that far.
"""

from __future__ import annotations

from protocol.cluster.liveness import heartbeat
from protocol.effects import Halt
from protocol.ids import Peer
from protocol.state.node import PeerView
from protocol.turn import Turn
from protocol.wire.messages import Heartbeat, Twin


def monitor(turn: Turn, sender: Peer, beat: Heartbeat, before: PeerView | None) -> None:
    """Check a peer's heartbeat for signs of two processes under its peer id, and broadcast a report
    if there is one: its previous process sends heartbeats again, or its current one names a new
    twin. ``before`` is the peer's previous heartbeat."""
    if before is None:
        return
    if before.process == beat.process:
        turn.state.peers[sender].former = before.former
        is_suspicious = beat.twin not in ("", before.twin)
    else:
        turn.state.peers[sender].former = before.process
        is_suspicious = beat.process == before.former
    if is_suspicious:
        turn.broadcasts.append(Twin(sender, beat.process, beat.twin))


def name(turn: Turn, process: str) -> None:
    """Announce in a heartbeat that ``process`` also runs under this node's peer id. That process
    stops when it learns of this, if it is alive."""
    turn.state.twin = process
    turn.broadcasts.append(heartbeat(turn))


def on_twin(turn: Turn, _sender: Peer, message: Twin) -> None:
    """Handle a peer's report of a second process under some peer id, which may be this node's."""
    state = turn.state
    if message.peer != turn.me or message.process == state.process:
        return
    named = message.twin == state.process
    if state.twin != message.process or named:
        name(turn, message.process)
    if named:
        because = (
            f"another process runs under peer id {turn.me}, so both stop: give each node a "
            "data directory of its own, and never a copy of another's"
        )
        turn.decide("twin detected", None, because, "P63", twin=message.process)
        turn.act(Halt(because))
