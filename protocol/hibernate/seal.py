"""Compares the replicas before a sleep is sealed.

A seal proves that every member has applied what the leader's strong read saw, and has the same
contents (P34). Equal indexes are not enough: on a full disk a statement may have failed on one
member only. A replica that differs from a majority must not be read or lead. It replays its log,
and is set aside if that does not help (P38).

    all have voted → strong read on the leader → each member applies its index, and sends a digest
    equal   → the sleep is committed, with a seal
    differ  → a minority differs: it replays its log, and the others serve meanwhile
            → no majority agrees: all replay their logs; if that changes nothing, the sleep is
              committed without a seal, and the status says so"""

from __future__ import annotations

from collections import Counter

from protocol import limits
from protocol.cluster import replica_status
from protocol.effects import Contents
from protocol.hibernate import voting
from protocol.ids import Peer
from protocol.inputs import ContentsRead, Probed
from protocol.local.promises import holds
from protocol.planner import observe
from protocol.replica import process
from protocol.state.replica import Replica
from protocol.state.rounds import SleepRound
from protocol.turn import Turn
from protocol.wire.messages import SealRequest, SealResponse

# --- as a member ----------------------------------------------------------------------------------


def on_request(turn: Turn, sender: Peer, message: SealRequest) -> None:
    replica = turn.state.replicas.get(message.incarnation)
    if (
        replica is not None
        and replica.vote == message.epoch
        and holds(replica, message.epoch, sender)
    ):
        replica.sleep.index = message.index
        # The coordinator is still at work, so extend the gate's deadline.
        turn.timeout("drain", replica.incarnation, limits.VOTE_WINDOW)
        process.probe(turn, replica, "seal" if message.index < 0 else "reach")
    else:
        replica_status.send(turn, sender, message.incarnation)


def on_strong_read(turn: Turn, replica: Replica, read: Probed) -> None:
    """As the Raft leader's node, report the index of the strong read, or report that the read
    failed."""
    if replica.vote:
        _check_voters(turn, replica)
    if replica.vote:
        index = read.applied if read.ok and read.leader else -1
        turn.send(
            replica.epochs.promise.holder, SealResponse(replica.incarnation, replica.vote, index)
        )


def _check_voters(turn: Turn, replica: Replica) -> None:
    """Veto the sleep if a member has lost its Raft vote since the database became idle. The strong
    read is the last view of the Raft group before the sleep."""
    if observe.outvoted(turn, replica):
        voting.used(turn, replica, "a member has no vote in the Raft group")


def _compares(replica: Replica) -> bool:
    """Return whether the coordinator has requested the digest of this member's data for the current
    sleep. A request from an earlier attempt does not count."""
    return replica.sleep.index >= 0


def on_reach_sample(turn: Turn, replica: Replica, sample: Probed) -> None:
    """Have the digest of the replica's contents computed once it has applied the seal's index, and
    poll rqlited until then. A follower learns of a commit later than its leader."""
    if not _compares(replica):
        return
    if sample.ok and sample.applied >= replica.sleep.index:
        turn.act(Contents(replica.internal, replica.incarnation, replica.process.run))
    else:
        turn.timeout("reach", replica.incarnation, limits.REPROBE)


def on_reach_timer(turn: Turn, replica: Replica) -> None:
    if _compares(replica):
        process.probe(turn, replica, "reach")


def on_contents(turn: Turn, replica: Replica, read: ContentsRead) -> None:
    if _compares(replica):
        index = read.applied if read.digest else -1
        turn.send(
            replica.epochs.promise.holder,
            SealResponse(replica.incarnation, replica.vote, index, read.digest),
        )


# --- as the coordinator ---------------------------------------------------------------------------


def on_response(turn: Turn, sender: Peer, message: SealResponse) -> None:
    """As the coordinator, collect the index of the leader's strong read, and then each member's
    digest at that index. If a member has not voted, or an index is unknown, the sleep gets no
    seal."""
    replica = turn.state.replicas.get(message.incarnation)
    attempt = replica.sleep.round if replica is not None else None
    if replica is None or attempt is None or attempt.epoch != message.epoch or attempt.committed:
        return
    if not _was_requested(attempt, sender):
        return
    everyone = len(attempt.votes) == len(replica.record.members)
    if attempt.index < 0 and message.index < 0 and not everyone:
        voting.abort(turn, replica, "cannot confirm that the leader has voted")
    elif message.index < 0 or not everyone:
        voting.commit(turn, replica, -1)
    elif attempt.index < 0:
        attempt.index = message.index
        if len(attempt.votes) == 1:
            # A single replica has no other to be compared with.
            voting.commit(turn, replica, attempt.index)
        else:
            _request_digests(turn, replica, attempt)
    elif message.index != attempt.index:
        voting.abort(
            turn, replica, f"{sender} has applied entry {message.index} since the leader's read"
        )
    elif message.digest:
        attempt.contents[sender] = message.digest
        if attempt.contents.keys() >= attempt.votes.keys():
            _compare(turn, replica, attempt)


def _was_requested(attempt: SleepRound, member: Peer) -> bool:
    """Return whether the coordinator may have sent ``member`` a seal request in this attempt. It
    sends none before the votes suffice, so an earlier response must be ignored (P31)."""
    return attempt.sealing and member in attempt.votes


def _request_digests(turn: Turn, replica: Replica, attempt: SleepRound) -> None:
    turn.timeout("votes", replica.incarnation, limits.COMPARE_WINDOW)
    for peer in replica.record.peers:
        turn.send(peer, SealRequest(replica.incarnation, attempt.epoch, attempt.index))


def _compare(turn: Turn, replica: Replica, attempt: SleepRound) -> None:
    """Compare the members' digests. Commit the sleep with a seal if all are equal, and otherwise
    abort it, so that the replicas that differ replay their logs (P38). If no majority agrees even
    after a replay, commit it without a seal."""
    (commonest, count), *others = Counter(attempt.contents.values()).most_common()
    if not others:
        voting.commit(turn, replica, attempt.index)
        return
    has_majority = count >= replica.record.quorum
    odd = tuple(
        peer for peer, digest in attempt.contents.items() if not has_majority or digest != commonest
    )
    difference = f"{', '.join(odd)} unlike the others" if has_majority else "no majority agrees"
    turn.decide(
        "replicas differ",
        replica,
        f"at entry {attempt.index} of its log: {difference}",
        "P38",
        epoch=attempt.epoch,
    )
    if not has_majority and replica.sleep.replayed:
        voting.commit(turn, replica, -1, conflict=True)
        return
    voting.abort(turn, replica, f"the replicas differ: {difference}", odd)
