"""Detects that this node's store has gone back in time, or was lost.

Peers durably remember the newest state of each other's stores, and notify a node whose store is
behind.

**A store that was rolled back stops its node for good (P71).** Raft assumes that a voter never
forgets an entry. A member that has, and a member that was away, are a majority without writes that
were acknowledged. So a node that has just started lets its peers check its store before it starts a
replica. It waits only briefly for a peer that is absent, because after a power cut a majority has
to serve. The bucket is a second witness, which the runtime consults.

**A store that was lost is replaced (P62).** The node takes a new store id. It promises again for a
database only after *every* other member has reported its own promises. A coordinator promises an
epoch to itself first, so the holder of a lost promise reports an epoch at least as high. Promises
of names come with the directories (:mod:`protocol.cluster.directory_sync`).

A store's state is its *life* (it is the n-th store of its peer) and, for each process on it, the
number of steps that promised or created anything. One counter would not do: a restored store counts
on from its old value, and soon reaches the same count with other promises. So every heartbeat
carries the counts of the last processes. If a peer remembers a higher count for one of them, the
store was rolled back, however far it has advanced since. Only promises made after the last
heartbeat that reached any peer can be lost unnoticed.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from attrs import evolve

from protocol import limits
from protocol.cluster import known_nodes
from protocol.effects import Halt
from protocol.ids import Peer, derived
from protocol.local import bootstrap, endings, gates, promises
from protocol.state.node import NodeState
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.messages import (
    Heartbeat,
    HighestPromise,
    LostPromisesRequest,
    LostPromisesResponse,
    RollbackNotice,
    SyncRequest,
)
from protocol.wire.records import Member, Record
from protocol.wire.rows import Forgotten, Known, ProcessMark

EPOCHS_OF_A_LIFE: Final = 10**9
"""Each time that a database's only member loses its store, it skips to the next multiple of this
many epochs. No database uses so many: they allow ten a second for three years."""


def behind(report: Heartbeat | SyncRequest | NodeState, newest: Known | RollbackNotice) -> bool:
    """Return whether the store that ``report`` describes is older than ``newest``, the latest state
    that a peer remembers of that node's store. If so, the store was rolled back or lost."""
    if report.life != newest.life:
        return report.life < newest.life
    if newest.store not in ("", report.store):
        return True
    marks = (*report.trail, ProcessMark(report.process, report.promised))
    remembered = next((mark.promised for mark in marks if mark.process == newest.process), None)
    if remembered is None and (len(report.trail) == limits.TRAIL or not newest.process):
        remembered = report.promised
    return remembered is None or remembered < newest.promised


def note(turn: Turn, sender: Peer, report: Heartbeat | SyncRequest) -> bool:
    """Remember the newest state of a peer's store, or notify the peer that its store is behind.
    Returns False if the store is behind, or the peer is unknown."""
    row = turn.state.nodes.get(sender)
    if row is None:
        return False
    if behind(report, row):
        turn.send(sender, RollbackNotice(row.store, row.life, row.process, row.promised))
        return False
    reported = Known(
        row.peer, row.joined, report.store, report.life, report.process, report.promised
    )
    # The peer's count of promises may rise with each heartbeat. Storing it must not stop a node
    # whose disk is full, and which would otherwise write nothing.
    only_count_changed = reported == evolve(row, promised=reported.promised)
    if reported != row and not (
        only_count_changed and turn.state.disk_short and not turn.state.awake
    ):
        known_nodes.write(turn, reported)
    return True


def _overdue_nodes(turn: Turn) -> set[Peer]:
    """Return the known nodes whose heartbeat is overdue, although they may not count as down
    yet."""
    state = turn.state
    recent = {
        peer
        for peer, view in state.peers.items()
        if turn.now - view.last_seen <= 3 * state.heartbeat_interval(peer) // 2
    }
    return {*state.known} - recent - {turn.me}


def count_time(turn: Turn) -> None:
    """Raise this store's count of promises at a heartbeat, if a rollback of this node could now
    lose writes. The rising count lets the other nodes notice such a rollback.

    Raft's acknowledgements are promises too, but the engine does not see them. While a peer's
    heartbeat is overdue, the databases of which it is a member have their new writes on two nodes
    only, and a database with one replica always has them on this node alone."""
    state = turn.state
    overdue = _overdue_nodes(turn)

    def exposed(record: Record) -> bool:
        lacks_one = len(record.joined) > 2 and not overdue.isdisjoint(record.peers)
        return lacks_one or (record.only(turn.me) and len(state.known) > 1)

    if not state.syncing and any(
        exposed(state.replicas[incarnation].record) for incarnation in state.awake
    ):
        state.promised += 1
        turn.write_identity()


def await_witnesses(turn: Turn) -> None:
    """At boot, hold back the starts of replicas for up to ``WITNESS_WINDOW``, so that the peers can
    first check whether this node's store was rolled back (P71)."""
    turn.state.witnesses = known_nodes.joined(turn)
    turn.state.absent_witnesses = known_nodes.joined(turn)
    if turn.state.witnesses:
        turn.after("witnesses", "", limits.WITNESS_WINDOW)


def on_witness(turn: Turn, peer: Peer) -> None:
    """Stop waiting for ``peer`` to check this node's store, because it knows no later state of that
    store."""
    turn.state.witnesses.discard(peer)
    if not turn.state.witnesses:
        turn.cancel("witnesses", "")


def on_witnesses_deadline(turn: Turn, _key: str) -> None:
    """Stop waiting for the peers that have not checked this node's store since the boot, so that
    replicas can start."""
    turn.state.witnesses.clear()


def await_again(turn: Turn, peer: Peer) -> None:
    """Hold back the starts of replicas again, until a peer that has just sent its first message
    since the boot has checked this node's store. That message may wake a database, which must not
    elect a leader on data that was rolled back (P71)."""
    turn.state.witnesses.add(peer)
    turn.after("witnesses", "", limits.WITNESS_WINDOW)


def may_start(state: NodeState, record: Record) -> bool:
    """Return whether the check for a rollback of this store allows the database's replica to start.
    Until the wait times out, a majority of the nodes and all other members must have checked the
    store, because any member may be the only one with writes that this node has forgotten (P71)."""
    return not state.witnesses or (not state.syncing and state.witnesses.isdisjoint(record.peers))


def is_rolled_back(state: NodeState, notice: RollbackNotice) -> bool:
    """Return whether a peer's notice shows that this store is an old copy. That is so if the peer
    knows a later state of this very store, or a store that has succeeded it. Any other store that
    is behind is a new one, which has replaced a lost store."""
    succeeded = state.whole and notice.store != "" and notice.life > state.life
    return behind(state, notice) and (notice.store == state.store or succeeded)


def halt(turn: Turn, because: str) -> None:
    """Stop this node for good, because its store has gone back in time (P71)."""
    turn.decide("store rolled back", None, because, "P71")
    turn.act(Halt(because, rolled_back=True))


def on_record(turn: Turn, record: Record) -> bool:
    """Check whether a record shows that this store was rolled back, and if so stop the node and
    return True. That is the case if this store wrote the record in an epoch above all that it
    remembers having promised. So a lost promise is noticed even if no heartbeat has reported it
    (P5, P71)."""
    replica = turn.state.replicas.get(record.incarnation)
    version = record.version
    if (
        replica is None
        or version.writer != turn.state.store
        or version.generation < replica.record.version.generation
        or version.epoch <= replica.epochs.promise.epoch
    ):
        return False
    because = (
        f"it has written the record of {replica.record.creation.label} in epoch {version.epoch}, "
        f"but remembers promises only up to epoch {replica.epochs.promise.epoch}"
    )
    halt(turn, because)
    return True


def begin_life(turn: Turn, sender: Peer, notice: RollbackNotice) -> None:
    """Start over with a new store id and the next life number, because a peer's notice shows that
    this node had an earlier store, which is lost (P62). The node syncs again, and treats its
    promises for all databases as lost."""
    state = turn.state
    state.life = notice.life + 1
    state.store = derived(state.entropy, "store", turn.me, state.life)
    state.created = 0
    state.promised = 0
    state.trail = ()
    state.whole = False
    state.syncing = True
    turn.write_identity()
    because = f"{sender} remembers this node's former store {notice.store} (life {notice.life})"
    turn.decide("store lost", None, because, "P62", store=state.store)
    state.synced.clear()
    state.unjoined.clear()
    state.exchanges.clear()
    for creation in tuple(state.creations.values()):
        endings.end_creation(turn, creation)
    for replica in state.replicas.values():
        # End everything that rests on the promises of this store: rounds, votes, and the sleeps
        # that this node coordinates. According to the old state, some coordinator, perhaps this
        # node itself, holds the highest promise. It may have lost that promise since, so the epoch
        # is fenced.
        endings.end_all(turn, replica)
        promises.fence(turn, replica, replica.epochs.promise.epoch)
        forget(turn, replica)
    request_lost_promises(turn)


def forget(turn: Turn, replica: Replica) -> None:
    """Mark this node's promises for the database as lost."""
    turn.state.forgotten[replica.incarnation] = {}
    # The replica may have run since it was sealed or bootstrapped, and a lost store would not show
    # that.
    gates.distrust_files(replica)
    bootstrap.forbid(turn, replica)
    turn.write(f"forgotten/{replica.incarnation}", Forgotten(replica.incarnation))
    turn.after("recall", "", 0)


def rejoined(turn: Turn, replica: Replica) -> None:
    """Allow promises for this database again, because this node has joined it anew, under a newer
    list of members. It rejects requests that name an older list, so its lost promises no longer
    matter (P1, P62)."""
    if replica.incarnation in turn.state.forgotten:
        _clear_forgotten(turn, replica.incarnation)


def may_promise(turn: Turn, incarnation: str) -> bool:
    """Return whether this node may promise epochs for the database. It may not from the loss of its
    store until it has recovered its earlier promises."""
    return incarnation not in turn.state.forgotten


def request_lost_promises(turn: Turn, _key: str = "") -> None:
    """For each database whose promises this node has lost, request the highest promise of every
    other member that has not reported it yet. This repeats until all are recovered."""
    state = turn.state
    missing: dict[Peer, list[str]] = {}
    for incarnation in list(state.forgotten):
        replica = state.replicas.get(incarnation)
        if replica is None:
            _clear_forgotten(turn, incarnation)
        elif not _try_recover_promises(turn, replica):
            for peer in replica.record.peers:
                if peer != turn.me and peer not in state.forgotten[incarnation]:
                    missing.setdefault(peer, []).append(incarnation)
    for peer, incarnations in sorted(missing.items()):
        for at in range(0, len(incarnations), limits.LOST_PROMISES_BATCH):
            turn.send(
                peer, LostPromisesRequest(tuple(incarnations[at : at + limits.LOST_PROMISES_BATCH]))
            )
    if state.forgotten:
        turn.after("recall", "", limits.SYNC_TIMEOUT)


def on_lost_promises_request(turn: Turn, sender: Peer, message: LostPromisesRequest) -> None:
    """Report the highest epoch that this node has promised or seen in use for each database.
    Databases for which its own promises are lost are left out."""
    highest: list[HighestPromise] = []
    for incarnation in message.incarnations:
        replica = turn.state.replicas.get(incarnation)
        if (
            replica is not None
            and may_promise(turn, incarnation)
            and replica.record.member(sender) is not None
            and _reports(replica)
        ):
            version = replica.record.version
            epoch = max(replica.epochs.promise.epoch, version.epoch)
            highest.append(HighestPromise(incarnation, epoch, version.generation))
    if highest:
        turn.send(sender, LostPromisesResponse(tuple(highest)))


def _reports(replica: Replica) -> bool:
    """Return whether this member reports its promises to a member that has lost its own.

    It does not once the generation has ended: the requester may have accepted a successor, and no
    epoch makes up for forgetting that. The other members then finish the reconfiguration without
    the requester. With only two members, both have accepted, so the report is sent."""
    return not replica.ended or len(replica.record.joined) == 2


def on_lost_promises_response(turn: Turn, sender: Peer, message: LostPromisesResponse) -> None:
    for incarnation, epoch, generation in message.promises:
        replica = turn.state.replicas.get(incarnation)
        if (
            replica is not None
            and incarnation in turn.state.forgotten
            # If the sender has a newer generation, this node must learn of it first.
            and generation <= replica.record.version.generation
            and replica.record.member(sender) is not None
        ):
            turn.state.forgotten[incarnation][sender] = epoch
            _try_recover_promises(turn, replica)


def _try_recover_promises(turn: Turn, replica: Replica) -> bool:
    """Allow promises for this database again, if syncing is over and enough members have reported
    theirs, which usually means all others. Returns whether they are allowed now. The highest
    reported epoch is fenced, so a new promise is above all that were ever given (P3)."""
    epochs = turn.state.forgotten[replica.incarnation]
    own = replica.record.member(turn.me)
    if turn.state.syncing or own is None:
        return False
    if not _half(replica.record, own, epochs):
        if {member.peer for member in replica.record.joined} - {turn.me} - epochs.keys():
            return False
        if replica.needs_copy and (not own.raft or own.join != replica.membership.joining):
            # A candidate does not count before it is ordered to join (P6).
            return False
    epoch = (
        max(replica.record.version.epoch, *epochs.values())
        if epochs
        else replica.record.version.epoch
    )
    if replica.record.only(turn.me):
        # Nobody can report what a sole member promised to itself. So each of its successive stores
        # has a range of epochs of its own, above all that the earlier ones used.
        epoch = max(epoch, (turn.state.life - 1) * EPOCHS_OF_A_LIFE)
    if epoch > replica.epochs.promise.epoch:
        promises.fence(turn, replica, epoch)
    turn.decide(
        "promises recovered",
        replica,
        f"every other member has reported its own, up to epoch {epoch}",
        "P62",
    )
    _clear_forgotten(turn, replica.incarnation)
    return True


def _half(record: Record, own: Member, reported: Collection[Peer]) -> bool:
    """Return whether the number of members is even, and half of them have reported. That is enough,
    because any two majorities of an even number share two members, so one member may forget its
    promises. The number is even while a member joins, and if another member fails just then, the
    database needs the new member's vote."""
    joined = [member.peer for member in record.joined]
    others = sum([peer in reported for peer in joined])
    return own.raft != 0 and len(joined) % 2 == 0 and 2 * others >= len(joined)


def _clear_forgotten(turn: Turn, incarnation: str) -> None:
    del turn.state.forgotten[incarnation]
    turn.erase(f"forgotten/{incarnation}")
