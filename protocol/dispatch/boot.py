"""Rebuilds a node's state from its stored rows, and resumes its replicas.

A replica resumes with no vote for a hibernation, because votes are not stored (P32). Before its
rqlited starts again, it fences an epoch, as it does before any start (P41)."""

from __future__ import annotations

from typing import Any

from protocol import limits
from protocol.cluster import (
    digest,
    directory_sync,
    keys,
    known_nodes,
    liveness,
    quotas,
    rollback,
    upgrade,
)
from protocol.drop import dropping, quarantine
from protocol.effects import RemoveReplica
from protocol.ids import derived
from protocol.inputs import Boot
from protocol.local import hibernation
from protocol.reconfigure import fence
from protocol.replica import archive, lease, origin
from protocol.replica.transitions import fire
from protocol.state.replica import (
    DropState,
    EpochState,
    FenceState,
    MembershipState,
    ProcessState,
    Replica,
    SleepState,
)
from protocol.turn import Turn
from protocol.wire import codec
from protocol.wire.records import ApiKey, AppLimit, Record
from protocol.wire.rows import (
    Accepted,
    EpochPromise,
    Forgotten,
    Identity,
    Joining,
    Known,
    NamePromise,
    PreparedDrop,
    ProcessMark,
    ReplicaDirectory,
    Retired,
    RolledBack,
    Seen,
    Unstarted,
    UploadReceipt,
)
from protocol.wire.versions import ClusterVersion


def on_boot(turn: Turn, boot: Boot) -> None:
    """Load the stored rows, and resume the replicas. Raises CodecError if a row cannot be read,
    because the node does not guess what such a store means."""
    state = turn.state
    assert not state.store, "a process boots once"
    state.entropy = boot.entropy
    loaded: dict[type, list[Any]] = {}
    for _key, value in boot.rows:
        row: object = codec.decode_row(value)
        loaded.setdefault(row.__class__, []).append(row)
    state.process = derived(boot.entropy, "process", turn.me)
    upgrade.load(turn, loaded.get(ClusterVersion, []), boot.found)
    for seen in loaded.get(Seen, []):
        state.context.load(seen)
    state.nodes = {row.peer: row for row in loaded.get(Known, [])}
    state.retired = {row.peer for row in loaded.get(Retired, [])}
    state.forgotten = {row.incarnation: {} for row in loaded.get(Forgotten, [])}
    known_nodes.count(turn)
    _load_identity(turn, loaded.get(Identity, []), boot.found)
    state.syncing = not directory_sync.enough(turn)
    for promise in loaded.get(NamePromise, []):
        state.put_name(promise)
    records: list[Record] = sorted(loaded.get(Record, []), key=lambda record: record.incarnation)
    for record in records:
        state.records[record.incarnation] = record
        state.catalog.put(record)
        state.by_name.setdefault(record.creation.internal, []).append(record.incarnation)
        state.dots.setdefault(record.creation.dot, []).append(record.incarnation)
        digest.replace(state, record.incarnation, codec.encode(record))
    _see_records(turn)
    keys.load(state, loaded.get(ApiKey, []))
    quotas.load(turn, loaded.get(AppLimit, []))
    if RolledBack in loaded:
        rollback.halt(turn, "Torpor 0.3.0 had noticed a rollback, and has not finished its repair")
        return
    rollback.await_witnesses(turn)
    _resume(turn, records, loaded)
    if state.forgotten:
        rollback.request_lost_promises(turn)
    liveness.beat(turn)
    if state.syncing:
        turn.after("sync", "", limits.SYNC_TIMEOUT)
    known_nodes.halt_if_retired(turn)


def _see_records(turn: Turn) -> None:
    """Add the creation of each stored record to the causal context, which is the set of the
    creations that this node has seen. The context's rows may lack some of them if the node's last
    process ended while it was syncing (P20)."""
    state = turn.state
    for dot in sorted(dot for dot in state.dots if dot not in state.context):
        turn.see(dot)


def _load_identity(turn: Turn, identities: list[Identity], founds: bool) -> None:
    """Load the store's identity, or create a new one if the store has none. It also gets a new one
    if the stored row names another peer, because the data directory was then copied from that peer.
    ``founds`` says that this node founds the cluster."""
    state = turn.state
    if identities and identities[0].peer == turn.me:
        own = identities[0]
        state.store = own.store
        state.created = own.created
        state.life = own.life
        state.promised = own.promised
        state.whole = own.whole
        state.decommissioning = own.decommissioning
        state.trail = (*own.trail, ProcessMark(own.process, own.promised))[-limits.TRAIL :]
    else:
        state.store = derived(state.entropy, "store", turn.me)
        state.whole = founds
    turn.write_identity()


def _resume(turn: Turn, records: list[Record], loaded: dict[type, list[Any]]) -> None:
    """Rebuild this node's replicas from the stored rows, and resume each. Remove the rows and
    directories of replicas that it no longer has."""
    promises = {row.incarnation: row for row in loaded.get(EpochPromise, [])}
    directories = {row.incarnation: row for row in loaded.get(ReplicaDirectory, [])}
    joining = {row.incarnation: row.join for row in loaded.get(Joining, [])}
    unstarted = {row.incarnation: row for row in loaded.get(Unstarted, [])}
    accepted = {row.incarnation: row for row in loaded.get(Accepted, [])}
    prepared = {row.incarnation: row.epoch for row in loaded.get(PreparedDrop, [])}
    turn.decide(
        "cluster manager started", None, f"store {turn.state.store}", databases=len(records)
    )
    counts = {"active": 0, "hibernating": 0, "quarantined": 0, "dropped": 0}
    replicas: list[Replica] = []
    for record in records:
        member = record.member(turn.me)
        promise = promises.get(record.incarnation)
        if member is None or promise is None:
            # A member without a promise has lost its store, and has nothing to resume (P54).
            continue
        counts[record.phase] += 1
        directories.pop(record.incarnation, None)
        key = record.incarnation
        state = record.phase
        resting = False
        if key in prepared and state != "quarantined":
            state = "dropping"
        elif record.fenced and state != "quarantined":
            state = "fenced"
        elif state == "active" and turn.state.config.sleeps_after(record):
            state = "hibernating"
            resting = True
        # A new member has no Raft port before it is admitted, and no data either (R44).
        lost = "missing" if key in joining or not member.raft else ""
        replica = Replica(
            record,
            state,
            EpochState(promise),
            ProcessState(unstarted=unstarted.get(key)),
            sleep=SleepState(resting=resting),
            membership=MembershipState(lost, joining.get(key, 0)),
            drop=DropState(prepared.get(key, 0)),
            fence=FenceState(accepted.get(key)),
        )
        lease.on_boot(turn, replica)
        if resting:
            hibernation.begin(turn, replica, "assume", record.version.epoch)
        turn.state.add_replica(replica)
        replicas.append(replica)
    archive.resume(turn, loaded.get(UploadReceipt, []))
    for replica in replicas:
        _resume_one(turn, replica)
        origin.link(turn, replica)
        # The store does not say for which operation an epoch was promised, so assume that it may
        # have been a drop.
        dropping.note_promise(turn, replica)
    for incarnation, stored in directories.items():
        counts["dropped"] += 1
        turn.act(RemoveReplica(stored.internal, incarnation))
    by_kind = {
        "promise": promises,
        "instance": directories,
        "joining": joining,
        "unstarted": unstarted,
        "withdrawn": prepared,
        "accepted": accepted,
    }
    for kind, of_kind in by_kind.items():
        for incarnation in sorted(of_kind.keys() - turn.state.replicas.keys()):
            turn.erase(f"{kind}/{incarnation}")
    because = "syncs until the directories of a majority are merged" if turn.state.syncing else ""
    turn.decide("reconciliation results", None, because, "P61" if because else "", **counts)


def _resume_one(turn: Turn, replica: Replica) -> None:
    record = replica.record
    fence.follow(turn, replica)
    if replica.drop.epoch:
        turn.after("prepared", record.incarnation, limits.PROMISE_WINDOW)
    elif replica.ended:
        return
    elif replica.sleep.resting:
        turn.after("doubt", record.incarnation, 0 if len(record.joined) == 1 else limits.DOUBT)
    elif record.phase == "active":
        fire(turn, replica, "exited")
    elif record.phase == "quarantined":
        quarantine.explain(turn, replica)
