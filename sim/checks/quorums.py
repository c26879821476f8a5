"""Checks that every decision of several nodes has a majority of the right set, in the right epoch.

This covers P2, P6, P11, P31 and P33. Majorities are counted from what each node has
stored or sent, never from the deciding node's own tally. An engine that counts a late response or
the wrong set rarely causes harm in the same run, but is still reported here.

A *sleep* is a hibernation, and its *seal* certifies that all members have stopped at the same Raft
index. A drop has two phases: the members *prepare* it, and the coordinator commits it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection
from typing import Any, Final

from protocol.cluster import known_nodes, liveness, replica_status
from protocol.effects import Effects, Start
from protocol.state.node import NodeState
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.messages import (
    AcceptRequest,
    CreateResponse,
    CreationStored,
    Dropped,
    MembersStored,
    PrepareDrop,
    PromiseResponse,
    RecordUpdate,
    SealRequest,
    SealResponse,
    SleepCommit,
    SleepProposal,
    SleepReport,
    SleepVote,
    StoreMembers,
)
from protocol.wire.records import Record
from protocol.wire.rows import EpochPromise, NamePromise, PreparedDrop
from sim.violation import Violation
from sim.world.site import Site

MessageChecks = dict[type, Callable[[Site, NodeState, Any], None]]
Owners = defaultdict[Any, set[str]]
"""Maps a key that identifies a promise, a stored row or a report to the set of peers that have made
or stored it."""


def _more_than_half(some: Collection[str], of: Collection[str]) -> bool:
    return 2 * len(set(some) & set(of)) > len(of)


def _is_quorum(some: Collection[str], record: Record) -> bool:
    """Return whether the peers ``some`` include a majority of the database's members that have
    joined its Raft group. Candidates, which have not joined yet, have no vote (R44)."""
    return _more_than_half(some, [member.peer for member in record.joined])


class Quorums:
    """Records what each node has stored and sent, and checks each announced decision against that.
    A *sleep* is one attempt to hibernate a database."""

    def __init__(self) -> None:
        self._promised: Owners = defaultdict(set)
        """(incarnation, epoch, holder, generation) → the peers that have durably promised that
        epoch of the database to the node ``holder``."""
        self._creations = defaultdict[str, Owners](lambda: defaultdict(set))
        """Incarnation → attempt to create it → the peers that have stored the database's creation
        under that attempt."""
        self._listed: Owners = defaultdict(set)
        """(incarnation, node id) → the peers that have stored a list of members in which that
        member votes."""
        self._votes: Owners = defaultdict(set)
        self._absent: Owners = defaultdict(set)
        self._stopped: Owners = defaultdict(set)
        self._seal_requested: Owners = defaultdict(set)
        """``_votes``, ``_absent``, ``_stopped`` and ``_seal_requested`` map the (incarnation,
        epoch) of a hibernation to the peers that have voted for it, have reported having no
        replica, have stopped their rqlited, and were sent a request for their seal."""
        self._live_at_proposal: dict[tuple[str, int], set[str]] = {}
        """(incarnation, epoch) of a sleep → the members that its coordinator saw as live when it
        first proposed the sleep."""
        self._stopped_for: dict[tuple[str, str, str], int] = {}
        """(peer, its store, incarnation) → the epoch of the last sleep for which this member
        stopped. Two processes may run under one peer id, each with a store of its own (P63)."""
        self._prepared: Owners = defaultdict(set)
        """(incarnation, epoch) → the members that have prepared a drop."""
        self._drops = set[tuple[str, int, str]]()
        """The incarnation, the epoch and the coordinating node of each attempt to drop a database
        that has begun."""
        self._prepared_under: Owners = defaultdict(set)
        """(incarnation, epoch, list of members) → the peers that had stored this list when they
        prepared the drop."""
        self._successors: set[tuple[str, Any]] = set()
        """The (incarnation, version) of each record that was proposed as the first one of a
        database's next generation."""
        self._written: set[tuple[str, Any]] = set()
        """The (incarnation, version) of each record whose broadcast has been checked already."""
        self._records: dict[str, Record] = {}
        """Incarnation → the first record of that database that any node has stored."""
        self._newest: dict[str, Record] = {}
        """Incarnation → the record with the newest list of members that any node has stored."""
        self._stored: dict[tuple[str, str], Record] = {}
        """(peer, incarnation) → the record that this node has stored last."""
        self._joined: dict[str, int] = {}
        """Raft node id → the earliest epoch in which a stored record lists that member as joined,
        and so as having a vote."""
        self._confirmed: Owners = defaultdict(set)
        """(cluster, internal name) → the incarnations of that name whose creation has been
        published, and that have not been dropped since."""
        self._dropped = set[str]()
        self._to_one: Final[MessageChecks] = {
            AcceptRequest: self._note_successor,
            SleepVote: self._check_sleep_vote,
            SleepProposal: self._check_sleep_proposal,
            SealResponse: self._check_seal_response,
            SleepCommit: self._check_sleep_commit,
            SleepReport: self._note_stop,
            StoreMembers: self._check_member_change,
            PrepareDrop: self._check_prepare_drop,
            **dict.fromkeys(
                (CreateResponse, CreationStored, MembersStored),
                self._check_not_syncing,
            ),
            PromiseResponse: self._check_promise_response,
        }
        self._to_all: Final[MessageChecks] = {
            Dropped: self._check_drop,
            RecordUpdate: self._check_record_update,
        }
        """The check for each kind of broadcast message, which announces a decision. ``_to_one`` has
        the checks for the messages that are sent to one peer."""
        self._lost_data = False
        """Whether any node's store has been lost or rolled back in this run. Two databases of one
        name may then be created, so that is no violation (P15)."""
        self._witnesses: dict[str, set[str]] = {}
        """Maps each peer whose store was rolled back to the peers that can detect the rollback."""

    # What nodes have made durable.

    def promise(self, peer: str, row: EpochPromise) -> None:
        known = self._stored.get((peer, row.incarnation))
        generation = known.generation.number if known is not None else 1
        self._promised[row.incarnation, row.epoch, row.holder, generation].add(peer)

    def name(self, peer: str, row: NamePromise) -> None:
        if row.creation is not None:
            self._creations[row.creation.incarnation][row.stored].add(peer)

    def prepared_drop(self, peer: str, row: PreparedDrop) -> None:
        self._prepared[row.incarnation, row.epoch].add(peer)
        if (known := self._stored.get((peer, row.incarnation))) is not None:
            members = tuple(member.peer for member in known.joined)
            self._prepared_under[row.incarnation, row.epoch, members].add(peer)

    def record(self, peer: str, row: Record) -> None:
        self._stored[peer, row.incarnation] = row
        first = self._records.setdefault(row.incarnation, row)
        if row.stamp >= self._newest.get(row.incarnation, first).stamp:
            self._newest[row.incarnation] = row
        for listed in row.joined:
            who = row.node_id(listed)
            self._joined[who] = min(row.stamp.epoch, self._joined.get(who, row.stamp.epoch))
        if row.stamp.epoch:
            for member in row.joined:
                self._listed[row.incarnation, row.node_id(member)].add(peer)

    def newest(self, row: Record) -> Record:
        """Return the stored record of this database with the newest list of members, or ``row`` if
        none is stored yet."""
        return self._newest.get(row.incarnation, row)

    def wiped(self, peer: str) -> None:
        """Note that this peer's store was lost or rolled back, and forget the hibernations for
        which it had stopped its replicas. Its promises and reports stay recorded, because other
        nodes have counted them."""
        self._lost_data = True
        self._stopped_for = {
            key: epoch for key, epoch in self._stopped_for.items() if key[0] != peer
        }

    def roll_back(self, peer: str, witnesses: set[str]) -> None:
        self._witnesses[peer] = witnesses

    def unnoticed_rollback(self, machine: Site) -> bool:
        """Return whether this machine's store was rolled back, and fewer than half of the nodes can
        detect that (P62)."""
        witnesses = self._witnesses.get(machine.peer)
        return witnesses is not None and 2 * len(witnesses) < len(machine.sites)

    def promised_twice_undetectably(self, incarnation: str, epoch: int) -> bool:
        """Return whether a node whose store was rolled back has promised this epoch a second time,
        together with only such peers as cannot detect the rollback. No protocol can prevent this,
        and it is the known gap of P62."""
        promisers = [
            peers for key, peers in self._promised.items() if key[:2] == (incarnation, epoch)
        ]
        for peer, witnesses in self._witnesses.items():
            including_peer = [peers for peers in promisers if peer in peers]
            if len(including_peer) > 1 and not including_peer[-1] & witnesses:
                return True
        return False

    # What the messages of a step say.

    def sent(self, machine: Site, state: NodeState, output: Effects) -> None:
        """Check the messages that one step of a node's engine sends. Raises Violation if one
        announces a decision that lacks the majority which it needs."""
        for send in output.sends:
            if isinstance(send.message, SealRequest):
                self._seal_requested[send.message.incarnation, send.message.epoch].add(send.to)
            if (check := self._to_one.get(type(send.message))) is not None:
                check(machine, state, send.message)
        for message in output.broadcasts:
            if (check := self._to_all.get(type(message))) is not None:
                check(machine, state, message)

    def _require_epoch(self, state: NodeState, incarnation: str, epoch: int, what: str) -> None:
        """Raise Violation unless a majority of the database's members has durably promised this
        epoch to the node with this ``state``. ``what`` names the node's action in the error."""
        me = state.config.peer
        record = self._record_of(state, incarnation)
        promisers = self._promised[incarnation, epoch, me, record.generation.number]
        # A member that joins in this epoch had no vote when it was promised.
        voters = [
            member.peer
            for member in record.joined
            if self._joined.get(record.node_id(member), epoch) != epoch
        ]
        if len(record.joined) > 1 and not _more_than_half(promisers, voters):
            raise Violation(
                "P2",
                f"{me} {what} in epoch {epoch}, which only {sorted(promisers)} of {record.peers} "
                "promised it",
            )

    def _record_of(self, state: NodeState, incarnation: str) -> Record:
        return state.records.get(incarnation) or self._records[incarnation]

    def _note_successor(self, _machine: Site, _state: NodeState, request: AcceptRequest) -> None:
        record = request.successor
        self._successors.add((record.incarnation, record.version))

    def _check_sleep_vote(self, _machine: Site, state: NodeState, vote: SleepVote) -> None:
        me = state.config.peer
        key = (vote.incarnation, vote.epoch)
        if vote.granted:
            self._votes[key].add(me)
        elif vote.absent:
            self._absent[key].add(me)
            replica = state.replicas.get(vote.incarnation)
            if replica is not None and not replica.membership.lost:
                raise Violation(
                    "P54",
                    f"{me} reports no replica of {replica.internal}, which is "
                    f"{replica.state} there",
                )

    def _check_promise_response(
        self, machine: Site, state: NodeState, answer: PromiseResponse
    ) -> None:
        """Check a member's response to a request to promise an epoch. If it grants the promise
        while its rqlited is not running, count it as stopped in that epoch, because the epoch may
        be used to record a hibernation."""
        self._check_not_syncing(machine, state, answer)
        if answer.granted and answer.status.state not in replica_status.RUNNING:
            self._stopped[answer.incarnation, answer.epoch].add(state.config.peer)

    def _check_sleep_proposal(
        self, machine: Site, state: NodeState, proposal: SleepProposal
    ) -> None:
        key = (proposal.incarnation, proposal.epoch)
        if key not in self._live_at_proposal:
            self._require_epoch(state, *key, "proposes a sleep")
            turn = Turn(state, machine.clock())
            peers = self._record_of(state, proposal.incarnation).peers
            self._live_at_proposal[key] = {peer for peer in peers if liveness.is_live(turn, peer)}

    def _check_seal_response(self, _machine: Site, state: NodeState, answer: SealResponse) -> None:
        me = state.config.peer
        if me not in self._seal_requested[answer.incarnation, answer.epoch]:
            raise Violation(
                "seal-request",
                f"{me} answers for the seal of epoch {answer.epoch}, without a request",
            )

    def _check_sleep_commit(self, machine: Site, state: NodeState, commit: SleepCommit) -> None:
        """Check a coordinator's decision to hibernate a database. It needs the votes of a majority,
        and of all members that have been live since the proposal (P31). If it names a Raft index
        for a seal, all members must have voted and applied that index (P34)."""
        me = state.config.peer
        key = (commit.incarnation, commit.epoch)
        replica = state.replicas[commit.incarnation]
        voted = set(self._votes[key])
        if commit.epoch in (replica.vote, replica.stopping):
            voted.add(me)
        peers = replica.record.peers
        turn = Turn(state, machine.clock())
        missing = [
            peer for peer in self._live_at_proposal.get(key, ()) if liveness.is_live(turn, peer)
        ]
        missing = sorted(set(missing) - voted - self._absent[key])
        if not _is_quorum(voted, replica.record) or missing:
            raise Violation(
                "P31",
                f"{me} commits a sleep for which {sorted(voted)} of {peers} voted; "
                f"{missing} are live",
            )
        if commit.index < 0:
            return
        for peer in peers:
            # Of two machines with one peer id, the member is the one that the record names (P63).
            member = replica.record.member(peer)
            sites = [candidate for candidate in machine.sites.values() if candidate.peer == peer]
            site = max(
                sites,
                key=lambda candidate: member is not None and candidate.host.address == member.host,
            )
            process = site.running(replica.internal)
            behind = (
                process is not None
                and process.group is not None
                and process.group.applied(process) < commit.index
            )
            if peer not in voted or behind:
                raise Violation(
                    "P34",
                    f"{me} commits a sleep at index {commit.index}, which {peer} has not applied",
                )

    def _check_not_syncing(self, _machine: Site, state: NodeState, answer: Any) -> None:
        """Check that a syncing node promises nothing, and stores nothing that other nodes count
        (P61)."""
        grants = getattr(answer, "stance", "") == "denied" or any(
            getattr(answer, field, False) for field in ("granted", "stored")
        )
        if state.syncing and grants:
            raise Violation(
                "P61", f"{state.config.peer} is syncing, but grants a request: {answer}"
            )

    def _note_stop(self, _machine: Site, state: NodeState, report: SleepReport) -> None:
        self._stopped[report.incarnation, report.epoch].add(state.config.peer)

    def _check_member_change(self, _machine: Site, state: NodeState, message: StoreMembers) -> None:
        self._require_epoch(
            state, message.record.incarnation, message.record.version.epoch, "changes the members"
        )

    def _check_creation(self, state: NodeState, record: Record) -> None:
        """Check that a majority of the known nodes has stored a published creation under one
        attempt (P11), and that no other database of that name exists (P10)."""
        me = state.config.peer
        storers = list(self._creations[record.incarnation].values())
        if not any(_more_than_half(peers, state.known) for peers in storers):
            what = f"{record.creation.internal}, stored only by {storers} of {state.known}"
            raise Violation("P11", f"{me} confirms {what}")
        living = self._confirmed[state.config.cluster, record.creation.internal]
        living.add(record.incarnation)
        living -= self._dropped
        if len(living) > 1 and not self._lost_data:
            raise Violation(
                "P10", f"{me} confirms {record.incarnation} beside another one: {sorted(living)}"
            )

    def _check_drop(self, machine: Site, state: NodeState, message: Dropped) -> None:
        """Check a drop against the members that the database has now, which may be more or fewer
        than at its creation (R8)."""
        record = self._newest.get(message.incarnation)
        # A creation may be confirmed and dropped in one step. In that case no record of it was ever
        # durable.
        self._dropped.add(message.incarnation)
        # A sole member prepares and commits the drop in one step. If it has lost its store, another
        # node drops the database.
        if record is None or len(record.joined) == 1:
            return
        self._count_coordinator_as_prepared(machine, state, record)
        self._check_drop_majority(state, record)

    def _count_coordinator_as_prepared(
        self, machine: Site, state: NodeState, record: Record
    ) -> None:
        """Count the node that coordinates a drop as having prepared it, if its own rqlited was the
        last to exit. That node then prepares and commits the drop in one step, so it never stores
        that it has prepared."""
        me = state.config.peer
        incarnation = record.incarnation
        if machine.running(record.creation.internal) is None and incarnation not in state.records:
            for begun, epoch, holder in self._drops:
                if (begun, holder) == (incarnation, me):
                    self._prepared[incarnation, epoch].add(me)

    def _check_drop_majority(self, state: NodeState, record: Record) -> None:
        """Check that a majority of the members has prepared the drop, or that no majority can ever
        agree again (R8). A majority of an older list of members counts if it did not know the newer
        list, which then never took effect (P6)."""
        prepared = [peers for key, peers in self._prepared.items() if key[0] == record.incarnation]
        agreed = any(_is_quorum(peers, record) for peers in prepared)
        agreed |= any(
            incarnation == record.incarnation and _more_than_half(peers, members)
            for (incarnation, _, members), peers in self._prepared_under.items()
        )
        if not agreed and not known_nodes.quorum_lost(state, record):
            what = f"{record.creation.internal}, which only {prepared} of {record.peers} prepared"
            raise Violation("R8", f"{state.config.peer} drops {what}")

    def _check_prepare_drop(self, _machine: Site, state: NodeState, message: PrepareDrop) -> None:
        """Check the first request to prepare a drop in an epoch. Repetitions are not checked,
        because the node may meanwhile have learnt of another list of members, whose majority is a
        different one."""
        if (key := (message.incarnation, message.epoch, state.config.peer)) not in self._drops:
            self._require_epoch(state, message.incarnation, message.epoch, "drops a database")
            self._drops.add(key)

    def _check_record_update(self, _machine: Site, state: NodeState, update: RecordUpdate) -> None:
        """Check a database's record when the node that wrote it first broadcasts it. A majority of
        the members must have promised the record's epoch (P2), and must have stopped if it records
        a hibernation (P33)."""
        record = update.record
        me = state.config.peer
        version = record.version
        key = (record.incarnation, record.version)
        if version[:2] == (1, 1) and key not in self._written:
            self._written.add(key)
            self._check_creation(state, record)
        if version.writer != state.store or key in self._written:
            return
        self._written.add(key)
        if len(record.members) == 1:
            return
        if key in self._successors:
            return  # a generation's first record is checked in ``generations``
        self._require_epoch(state, record.incarnation, version.epoch, f"writes {record.phase}")
        if record.phase == "hibernating":
            stopped = self._stopped[record.incarnation, version.epoch] | {me}
            if not _is_quorum(stopped, record):
                raise Violation(
                    "P33",
                    f"{me} records a sleep of {record.creation.internal}; the stopped members are "
                    f"{sorted(stopped)}",
                )

    # What a step does.

    def stops(self, state: NodeState, replica: Replica) -> None:
        """Check that a member stops only for a sleep that it has voted for or that is recorded, and
        only if it has promised no newer epoch (P32, P33)."""
        me = state.config.peer
        epoch = replica.stopping
        version = replica.record.version
        self._stopped_for[me, state.store, replica.incarnation] = epoch
        recorded = replica.record.phase == "hibernating" and version.epoch == epoch
        voted = replica.epochs.promise.holder == me or me in self._votes[replica.incarnation, epoch]
        if replica.epochs.promise.epoch > epoch or not (recorded or voted):
            what = f"{replica.internal} for a sleep of epoch {epoch}"
            raise Violation(
                "P32",
                f"{me} stops {what}, has promised {replica.epochs.promise.epoch}; voted: {voted}",
            )

    def starts(self, peer: str, store: str, start: Start, promised: int) -> None:
        """Check that before a member restarts after a hibernation, it has promised a higher epoch
        than that of the hibernation (P41). ``promised`` is its highest promised epoch. A member
        that joins with a vote must be in a list that a majority of the members has stored (P6)."""
        sleep_epoch = self._stopped_for.get((peer, store, start.incarnation), -1)
        if start.mode == "restart" and promised <= sleep_epoch:
            raise Violation(
                "P41",
                f"{peer} starts {start.internal}: it slept in epoch {sleep_epoch}, and "
                f"{promised} is promised",
            )
        if start.join and start.votes:
            storers = self._listed[start.incarnation, start.node_id]
            if not _is_quorum(storers, self._stored[peer, start.incarnation]):
                what = (
                    f"{start.internal} as {start.node_id}, which only {sorted(storers)} have stored"
                )
                raise Violation("P6", f"{peer} starts {what}")
