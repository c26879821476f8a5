"""Stops two processes that run under one peer id (P63).

Each process draws a name of its own, and its heartbeats carry it. Neither of the two receives the
other's heartbeats, because the network drops messages with one's own signature. So their peers
report it: a peer that hears one process, then another one, then the first again, broadcasts that.
The node concerned takes the other process for its *twin*, and names it in its heartbeats from then
on.

A heartbeat of a dead predecessor may arrive at any time, however late. So a report of another
process proves nothing. But a process that *names this very one* as its twin was alive after this
one had begun to speak. No delay, repetition or reordering can produce that, and no fast restart
looks like it. The first of the two that learns that it is named sends one more heartbeat, which
names the other, and stops. So the other one is named too, and stops.

A peer that lies can stop a node in this way. It could also stop the node by retiring it: every node
that holds the cluster's secret is trusted that far.
"""

from __future__ import annotations

from protocol.cluster.liveness import heartbeat
from protocol.effects import Halt
from protocol.ids import Peer
from protocol.state.node import PeerView
from protocol.turn import Turn
from protocol.wire.messages import Heartbeat, Twin


def monitor(turn: Turn, sender: Peer, beat: Heartbeat, before: PeerView | None) -> None:
    """Broadcast a report if an earlier process of this peer speaks again, or if its process now
    names another twin. Remember the peer's last two processes. ``before`` is what was known of the
    peer."""
    if before is None:
        return
    goes_on = before.process == beat.process
    turn.state.peers[sender].former = before.former if goes_on else before.process
    if (beat.twin not in ("", before.twin)) if goes_on else (beat.process == before.former):
        turn.broadcasts.append(Twin(sender, beat.process, beat.twin))


def on_twin(turn: Turn, _sender: Peer, message: Twin) -> None:
    """A peer reports another process under some peer id, which may be this node's."""
    state = turn.state
    if message.peer != turn.me or message.process == state.process:
        return
    named = message.twin == state.process
    if state.twin != message.process or named:
        state.twin = message.process
        turn.broadcasts.append(heartbeat(turn))
    if named:
        because = (
            f"another process runs under peer id {turn.me}, and was told of this one: both "
            "stop (P63)"
        )
        turn.decide("twin detected", None, because, "P63", twin=message.process)
        turn.act(Halt(because))
