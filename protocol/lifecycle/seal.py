"""How the copies are compared before a sleep is sealed.

A seal proves that all copies hold the same. For it, every member has applied what the leader's
strong read saw, and the contents are alike (P34). A copy that differs from those of a majority is
neither read nor may it lead: it applies its log again, and is set aside if that does not help
(P38).

    all have voted → strong read on the leader → its index → each member has applied that much,
            and reports what its copy holds
    alike   → the sleep is committed, with a seal
    differ  → each copy is read again, thoroughly: files may differ in bytes that mean nothing
            → a minority differs: it applies its log again, and the others serve meanwhile
            → no majority is alike: all apply their logs again; if that changes nothing, the sleep
              is committed without a seal, and the status says so

Equal indexes prove only that each member has read the log as far as the others, not that each
statement had the same result: on a full disk one may have been skipped. The comparison finds a
difference whatever its cause is."""

from __future__ import annotations

from collections import Counter

from attrs import evolve

from protocol import limits
from protocol.cluster import standing
from protocol.effects import Contents
from protocol.ids import Peer
from protocol.inputs import ContentsRead, Probed
from protocol.lifecycle import process, sleep, vacancy
from protocol.lifecycle.orders import holds
from protocol.rounds import SleepRound
from protocol.state import Hosted
from protocol.turn import Turn
from protocol.wire.messages import SealAnswer, SealAsk


def _reading_time(hosted: Hosted) -> int:
    """How much longer a comparison may take because of the size of the database (µs, F393)."""
    return hosted.size // limits.SLOWEST_COPY


# --- as a member ----------------------------------------------------------------------------------


def on_ask(turn: Turn, sender: Peer, message: SealAsk) -> None:
    hosted = turn.state.hosted.get(message.incarnation)
    if hosted is not None and hosted.vote == message.epoch and holds(hosted, message.epoch, sender):
        hosted.leaving = evolve(hosted.leaving, index=message.index)
        hosted.thorough = message.thorough
        # The coordinator is at work. Twice its allowance, since its copy may be larger.
        turn.after("drain", hosted.incarnation, limits.VOTE_WINDOW + 2 * _reading_time(hosted))
        process.probe(turn, hosted, "seal" if message.index < 0 else "reach")
    else:
        standing.tell(turn, sender, message.incarnation)


def on_strong_read(turn: Turn, hosted: Hosted, read: Probed) -> None:
    """As the Raft leader's node: report the index, or that the strong read failed."""
    if hosted.vote:
        _insist_on_votes(turn, hosted)
    if hosted.vote:
        index = read.applied if read.ok and read.leader else -1
        turn.send(hosted.promise.holder, SealAnswer(hosted.incarnation, hosted.vote, index))


def _insist_on_votes(turn: Turn, hosted: Hosted) -> None:
    """That read is the last look at the Raft group before the sleep. If a member has lost its vote
    since the database became idle, this node takes back its own vote for the sleep (F304)."""
    if vacancy.outvoted(turn, hosted):
        sleep.used(turn, hosted, "a member has no vote in the Raft group")


def _compares(hosted: Hosted) -> bool:
    """Whether this member was asked what its copy holds, since its last vote (F334)."""
    return hosted.leaving.index >= 0


def on_reach_sample(turn: Turn, hosted: Hosted, sample: Probed) -> None:
    """A follower applies what the leader has read one commit timeout later. Look again until it
    has."""
    if not _compares(hosted):
        return
    if sample.ok and sample.applied >= hosted.leaving.index:
        turn.act(Contents(hosted.internal, hosted.incarnation, hosted.run, hosted.thorough))
    else:
        turn.after("reach", hosted.incarnation, limits.REPROBE)


def on_reach_timer(turn: Turn, hosted: Hosted) -> None:
    if _compares(hosted):
        process.probe(turn, hosted, "reach")


def on_contents(turn: Turn, hosted: Hosted, read: ContentsRead) -> None:
    if _compares(hosted) and read.thorough == hosted.thorough:
        index = read.applied if read.digest else -1
        turn.send(
            hosted.promise.holder,
            SealAnswer(hosted.incarnation, hosted.vote, index, read.digest, read.thorough),
        )


# --- as the coordinator ---------------------------------------------------------------------------


def on_answer(turn: Turn, sender: Peer, message: SealAnswer) -> None:
    """Take the leader's index first, then what each copy holds at that index. If not all members
    have voted, or the leader's index is missing, the sleep gets no seal."""
    hosted = turn.state.hosted.get(message.incarnation)
    if (
        hosted is None
        or hosted.sleep is None
        or hosted.sleep.epoch != message.epoch
        or hosted.sleep.committed
    ):
        return
    attempt = hosted.sleep
    if not _asked(attempt, sender):
        return
    everyone = len(attempt.votes) == len(hosted.record.members)
    if attempt.index < 0 and message.index < 0 and not everyone:
        sleep.abort(turn, hosted, "whether the Raft leader is among those that voted is not known")
    elif message.index < 0 or not everyone:
        sleep.commit(turn, hosted, -1)
    elif attempt.index < 0:
        attempt.index = message.index
        if len(attempt.votes) == 1:
            sleep.commit(turn, hosted, attempt.index)  # there is nothing to compare it with
        else:
            _ask_all(turn, hosted, attempt)
    elif message.index != attempt.index:
        sleep.abort(
            turn, hosted, f"{sender} has applied entry {message.index} since the leader was asked"
        )
    elif message.digest and message.thorough == attempt.thorough:
        attempt.contents[sender] = message.digest
        if attempt.contents.keys() >= attempt.votes.keys():
            _compare(turn, hosted, attempt)


def _asked(attempt: SleepRound, member: Peer) -> bool:
    """Whether this member may have been asked. Nobody is before the votes are enough, so an answer
    that comes earlier must not commit the sleep (P31, F334)."""
    return attempt.sealing and member in attempt.votes


def _ask_all(turn: Turn, hosted: Hosted, attempt: SleepRound) -> None:
    attempt.contents.clear()
    turn.after("votes", hosted.incarnation, limits.COMPARE_WINDOW + _reading_time(hosted))
    for peer in hosted.record.peers:
        turn.send(peer, SealAsk(hosted.incarnation, attempt.epoch, attempt.index, attempt.thorough))


def _compare(turn: Turn, hosted: Hosted, attempt: SleepRound) -> None:
    (most, count), *others = Counter(attempt.contents.values()).most_common()
    if not others:
        sleep.commit(turn, hosted, attempt.index)
        return
    if not attempt.thorough:
        attempt.thorough = True
        _ask_all(turn, hosted, attempt)
        return
    known = count >= hosted.record.quorum
    odd = tuple(peer for peer, digest in attempt.contents.items() if not known or digest != most)
    difference = f"{', '.join(odd)} unlike the others" if known else "no majority of them is alike"
    turn.decide(
        "copies differ",
        hosted,
        f"at entry {attempt.index} of its log: {difference}",
        "P38",
        epoch=attempt.epoch,
    )
    if not known and hosted.replayed:
        sleep.commit(turn, hosted, -1, conflict=True)
        return
    sleep.abort(turn, hosted, f"the copies differ: {difference}", odd)
