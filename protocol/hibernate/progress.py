"""How a start that takes long keeps its deadline from expiring (F391).

At each start rqlited copies the whole database from its snapshot. If the wake deadline ended that,
the next start would begin the same work again. So the deadline counts from the last progress of any
member: one that has finished still needs the others for a quorum, and a node without a replica
waits for all of them. A start that hangs reports nothing, and is ended as before (F46)."""

from __future__ import annotations

from protocol.effects import Waking
from protocol.ids import Peer
from protocol.inputs import StartProgressed
from protocol.turn import Turn
from protocol.wire.messages import WakeProgress


def on_progressed(turn: Turn, progressed: StartProgressed) -> None:
    replica = turn.state.replicas.get(progressed.incarnation)
    if replica is not None and replica.run == progressed.run and replica.state == "waking":
        turn.broadcast(WakeProgress(replica.incarnation))


def on_progress(turn: Turn, sender: Peer, message: WakeProgress) -> None:
    state, incarnation = turn.state, message.incarnation
    record = state.records.get(incarnation)
    if record is None or record.member(sender) is None:
        return
    replica, seeking = state.replicas.get(incarnation), state.seeking.get(incarnation)
    waking = replica is not None and replica.state == "waking"
    if waking:
        turn.after("wake", incarnation, state.config.wake_deadline)
    if seeking is not None:
        seeking.deadline = turn.now + state.config.wake_deadline
    if waking or seeking is not None:
        turn.act(Waking(record.creation.app, record.creation.name))
