"""A healthy leader's part in a leadership transfer, which fails no request.

A change of leader rolls back the open transactions, and a busy database may never be without one.
So the leader's node creates such a moment, and holds it until the election is over:

1. It closes its gate. New requests wait there, while open transactions go on to their end.
2. When the gate is drained, it checks that the successor has the whole log, and so can win.
3. It requests a pre-vote from the successor, and supports that. The other members still name their
   leader, so without this support a request that arrives late elects nobody.
4. It opens the gate when it follows the new leader, or when its support can no longer be used.

A transaction that outlasts ``HANDOVER_WINDOW`` cancels the handover. A node has one handover at a
time. See ``specs/design/membership.md#balancing``."""

from __future__ import annotations

from protocol import limits
from protocol.ids import Peer
from protocol.local import gates
from protocol.replica import lease, pause
from protocol.state.replica import Replica
from protocol.state.rounds import Handover, Leadership
from protocol.turn import Turn
from protocol.wire.messages import PreVoteRequest, PreVoteResponse, TransferRequest


def begin(turn: Turn, replica: Replica, successor: Peer, because: str) -> None:
    """Begin to hand the leadership of a steady replica over to another member."""
    assert turn.state.handover is None
    turn.decide("handover begun", replica, because, peer=successor)
    until = turn.now + limits.HANDOVER_WINDOW
    turn.state.handover = Handover(replica.incarnation, successor, turn.now, until)
    gates.close_for_handover(turn, replica)
    turn.after("handover", "", limits.HANDOVER_POLL)


def on_timer(turn: Turn, _key: str) -> None:
    """Take the next step of the handover, or end it."""
    work = turn.state.handover
    assert work is not None
    replica = turn.state.replicas.get(work.incarnation)
    if replica is None or not replica.gate.handover:
        # A sleep, a drop or an exit has taken charge of the gate.
        turn.state.handover = None
        return
    election = replica.process.election
    if election is None or not (replica.serving and replica.process.ready):
        turn.state.handover = None
        gates.close(turn, replica)
    elif election.since > work.began:
        _end(turn, replica, "handover complete", f"{election.leader} leads")
    elif turn.now >= work.until:
        because = "its successor has not won" if work.drained_at else "a request has not ended"
        _end(turn, replica, "handover cancelled", because)
    else:
        turn.after("handover", "", limits.HANDOVER_POLL)
        if election.leadership is not None and _may_yield(turn, replica, work):
            _request_transfer(turn, replica, work, election.leadership)


def _end(turn: Turn, replica: Replica, event: str, because: str) -> None:
    turn.decide(event, replica, because)
    turn.state.handover = None
    gates.open(turn, replica)


def _may_yield(turn: Turn, replica: Replica, work: Handover) -> bool:
    """Return whether the successor may campaign. Behind a drained gate no transaction is open, and
    no worker has a lease (P80)."""
    in_time = turn.now < (work.drained_at or work.began) + limits.HANDOVER_WINDOW
    return in_time and replica.gate.handover and gates.drained(turn, replica)


def _request_transfer(turn: Turn, replica: Replica, work: Handover, leadership: Leadership) -> None:
    """Request the successor's pre-vote once it has caught up. The request is repeated, because a
    member ignores it during another round."""
    if not work.drained_at:
        work.drained_at = turn.now
        work.until = turn.now + limits.HANDOVER_WINDOW
        # The log may have grown since any earlier check began.
        leadership.follower_check = None
        leadership.followers.pop(work.successor, None)
    if leadership.followers.get(work.successor) == "current":
        work.requested = True
        turn.send(work.successor, TransferRequest(replica.incarnation))
    else:
        pause.check_followers(turn, replica)


def on_pre_vote(turn: Turn, replica: Replica, sender: Peer, request: PreVoteRequest) -> None:
    """As the leader, support the pre-vote of its successor."""
    work = turn.state.handover
    if work is None or (work.incarnation, work.successor) != (replica.incarnation, sender):
        return
    if work.requested and _may_yield(turn, replica, work):
        lease.note_support(turn, replica, sender)
        _stay_closed(replica, work, turn.me)
        turn.send(sender, PreVoteResponse(replica.incarnation, request.token, votes=True))


def _stay_closed(replica: Replica, work: Handover, leader: Peer) -> None:
    """Admit no transaction for as long as the support may lead to an election."""
    work.until = replica.process.opposed_until[leader]
