"""All the state of one node, as plain mutable values.

Only ``Node.step`` changes them. Some values are durable: a node rebuilds them at boot from the rows
in its store. The others end with the process, and laws depend on that: a vote, for example, must
not outlive its process (P32). Each class says which of its values are durable."""

from __future__ import annotations

from collections import Counter, deque
from typing import Literal

from attrs import Factory, define, field

from protocol import limits
from protocol.config import Config
from protocol.effects import Problem, Start
from protocol.ids import Dot, Peer
from protocol.state.catalog import Catalog, SortedSet
from protocol.state.clocks import Context
from protocol.state.leaving import STAYING, Leaving
from protocol.state.notes import Decided, Leftover
from protocol.state.peers import Exchange, PeerView
from protocol.state.readers import Readers
from protocol.state.rounds import (
    Backoff,
    CreationRound,
    CurrentRound,
    Dropping,
    DropRound,
    Election,
    Lease,
    MembersRound,
    OutcomeRound,
    PromiseRound,
    RebuildRound,
    Repair,
    ReplacementRound,
    SleepRound,
)
from protocol.state.waits import Inquiry, Pending, Seeking
from protocol.timers import Timers
from protocol.wire.records import ApiKey, Attempt, Membership, Record
from protocol.wire.rows import EpochPromise, Identity, Known, NamePromise, Outcome, Stay

Process = Literal["none", "reserving", "starting", "ready", "snapshotting", "stopping"]
"""The state of this node's rqlited for one database. ``none``: its exit was observed, or it was
never started."""

Lost = Literal["", "missing", "damaged", "foreign", "no room"]

ProbeFor = Literal["idle", "vote", "seal", "reach", "voters", "serve", "rebuild", "replace"]


@define
class Replica:
    """One database of which this node is a member, as this node sees it. These fields are durable:
    ``record``, ``promise``, ``http``, ``raft``, ``moved_from``, ``joining``, ``outcome`` and
    ``withdrawn``."""

    record: Record
    state: str
    promise: EpochPromise
    ticket: int
    """The number under which its ports are reserved."""
    http: int = 0
    raft: int = 0
    """0: it has not joined its Raft group yet."""

    # The process.
    process: Process = "none"
    run: int = 0
    """The number of its process: each start gets a new one."""
    reserving: int = 0
    """The number of the last request for ports. An answer to an earlier request is ignored."""
    ready_at: int = 0
    voters: tuple[str, ...] = ()
    """The node ids in the Raft configuration, as rqlited last reported them."""
    leader: bool = False  # of the Raft group, when its rqlited was last asked
    election: Election | None = None
    """None: it has no process, or one without a vote."""
    moved_from: int = 0
    """The Raft port at which the group may still know this member, while the member starts on
    another one. 0: it has not moved (P42). Durable, as a row of its own."""
    back: bool = False
    """The next start goes back to the former port: the other members are no quorum, so their group
    cannot learn a new address."""
    lost: Lost = ""
    """Why nothing is served from here, or empty. ``missing``: its data was not there at the last
    start, or its copy is not complete yet (P54). ``damaged``: no rqlited survives on the data
    (P54). ``foreign``: another major version of rqlite wrote it (F110). ``no room``: the disk has
    no room for a start."""
    joining: int = 0
    """The join stamp of a copy that was begun from nothing and is not complete yet, or 0. Durable,
    as a row of its own."""
    copied: bool = False
    """Its copy is complete, and waits for its vote (F185)."""
    runs_as: int = 0
    """The join stamp under which its process was last started."""
    asks: int = 0
    """How often it has asked the others to take it in again. The pauses grow with it."""
    failures: int = 0
    """Failed starts and short runs since the last good one. The backoff grows with them."""
    error: str = ""
    problem: Problem = "instance-failed"
    overdue: int = 0
    """How many deadlines this start has outlived."""
    hung: int = 0
    """How many starts were ended because they outlived all their deadlines. After each of them the
    next start gets twice as many deadlines."""
    woken_at: int = 0
    """When its last start began."""
    held: Start | None = None
    """A start that is ready to go, but must wait: until no worker reads the sealed copy any more
    (P34), and until its turn comes (F129)."""
    requested: bool = False
    """A client asked for the start, so it goes before others."""

    # The door.
    generation: int = 0
    open: bool = False
    acks: dict[int, int] = Factory(dict[int, int])
    """Worker → its queries in flight, as it acknowledged them for the current generation of the
    door (P30)."""
    in_flight: dict[int, int] = Factory(dict[int, int])
    last_used: int = 0
    used_since_sample: bool = False
    counter: int = 0
    size: int = 0
    """Bytes of the database file and its WAL, at the last probe."""
    wished: int = 0
    """Somebody wants the database to sleep early: another one needs its room, or an operator has
    asked. Until this time it may sleep as soon as it was idle for ``idle_after`` µs."""
    idle_after: int = 0

    # Sleep, as a member.
    leaving: Leaving = STAYING
    voted_at: int = 0
    wanted: bool = False
    """A wake came after SIGTERM. The member starts again once the exit is observed (P32, P41)."""
    folded: int = -1
    """The applied index at the snapshot before the stop, or -1 when that snapshot failed (P34)."""
    slept_at: int = 0
    """When the exit for its last sleep was observed. 0: it fell asleep before this process of the
    node began."""
    awaited: int = -1
    """The index that a new copy must have applied: the leader had applied it before (P54)."""
    thorough: bool = False
    """Whether the last reading of its copy had to be thorough (see
    :class:`protocol.effects.Contents`)."""
    compared: bool = False
    """The sleep that it obeys can be sealed, because its copy is like the others'."""
    replayed: bool = False
    """Its copy differed from the others', so it had to apply its log again. The copies have not
    been found alike since then (P38)."""
    looks: int = 0
    """How often this node has checked, since the start, whether all chosen voters have joined."""
    copies_set_aside: int = 0
    """How many copies were set aside here since this copy was last found like the others."""
    set_aside_at: int = 0
    spoiled: bool = False
    """Its copy still differs after that. The data is set aside once the process has ended (P38)."""
    conflict: Literal["", "suspected", "found"] = ""
    """When the copies were compared last, no majority was alike, or that stayed open (P38)."""
    resting: bool = False
    """It was awake when the node's last process ended. It is not started before a client asks for
    it, or another member runs it (F130)."""
    doubt: Literal["", "asked", "shared"] = ""
    """It stopped for a sleep, but knows no record of that sleep. ``asked``: it has asked the other
    members. ``shared``: another member knows no record of it either (P33)."""
    readers: Readers = Factory(Readers)

    # As a coordinator.
    reported_epoch: int = 0
    """The highest promise that other members reported. A coordinator asks for one more (P2)."""
    late_answers: int = 0
    """For how many epochs in a row the members have answered too late, or not at all."""
    round: PromiseRound | None = None
    moving: MembersRound | None = None
    deciding: OutcomeRound | None = None
    rebuilding: RebuildRound | None = None
    replacement: ReplacementRound | None = None
    repair: Repair = Factory(Repair)
    current: CurrentRound | None = None
    sleep: SleepRound | None = None
    idle: set[Peer] = Factory(set[Peer])
    """Members that have reported that nobody uses the database there."""
    absent: set[Peer] = Factory(set[Peer])
    """Members that reported that nothing of the database is or can be there. The coordinator does
    not wait for them, but each proposal of a sleep asks them again."""

    complete: bool = False
    """Its instance has seen all chosen voters once, or may have done so under an earlier process of
    this node. Other nodes may have learned since that the creation succeeded (P13)."""
    attempt: Attempt = Factory(lambda replica: replica.record.creation.attempt, takes_self=True)
    """The highest attempt whose coordinator confirmed the birth here. This member sends its reports
    to that coordinator (P11)."""
    outcome: Outcome | None = None
    """What this member has stored about the outcome of its birth, as long as its record does not
    contain it (P12)."""
    joined: bool = False
    """Its instance may be a voter: it has run long enough, or an earlier process may have made it
    one."""

    withdrawn: int = 0
    """The epoch in which this member has withdrawn the database, because an operator drops it. It
    starts nothing until it knows whether the drop is final. 0: it has not. Durable, as a row of its
    own."""
    drop: DropRound | None = None
    unsettled: int = 0
    """The last epoch that this member may have promised to another one for a drop (F344)."""

    waiters: list[int] = Factory(list[int])
    discard: bool = False
    """Its data goes to the trash as soon as its process has ended."""
    probe: tuple[int, ProbeFor] = (0, "idle")
    """The newest probe sent, and its purpose. The outcome of an older probe is ignored."""
    decisions: deque[Decided] = Factory(lambda: deque(maxlen=limits.DECISIONS_KEPT))

    @property
    def incarnation(self) -> str:
        return self.record.creation.incarnation

    @property
    def internal(self) -> str:
        return self.record.creation.internal

    def sleeps_after(self, config: Config) -> int:
        """It falls asleep after so many µs without a query; 0: never."""
        wanted = self.record.preference.sleep_after
        return config.hibernation_timeout if wanted < 0 else wanted

    @property
    def closing(self) -> int:
        """The epoch of the proposal that closed the door, or 0."""
        return self.leaving.epoch if self.leaving.stage in ("closing", "voted") else 0

    @property
    def vote(self) -> int:
        """The epoch for which this very process voted, while that vote counts; otherwise 0."""
        return self.leaving.epoch if self.leaving.stage == "voted" else 0

    @property
    def following(self) -> int:
        """The epoch of the recorded sleep for which the door closes, or 0 (P33)."""
        return self.leaving.epoch if self.leaving.stage == "following" else 0

    @property
    def stopping(self) -> int:
        """The epoch of the sleep that this process obeys or has obeyed, or 0."""
        return self.leaving.epoch if self.leaving.stage == "stopping" else 0

    @property
    def awake(self) -> bool:
        """It has a process, or is about to have one."""
        asleep = self.state in ("hibernating", "quarantined", "withdrawn")
        return self.process != "none" or not asleep

    @property
    def drop_stored(self) -> bool:
        """Only once its rqlited has ended: that would serve on if the node died before (F339)."""
        return self.withdrawn > 0 and self.process == "none"

    @property
    def needs_copy(self) -> bool:
        """This member has no usable copy of a born database, and others may have one. So it starts
        nothing by itself: the others must take it in again (P54). If there is only one other, that
        one cannot lead once this member has a vote: then this member goes on with the copy that it
        has begun."""
        begun = self.joining and not self.copied
        alone = len(self.record.members) == 1 or (begun and len(self.record.joined) == 2)
        return self.lost in ("missing", "damaged") and self.state != "creating" and not alone

    @property
    def requests_copy(self) -> bool:
        """It asks the other members to take it in again, and names the ports that it will have."""
        return self.needs_copy and self.process == "reserving"

    @property
    def sleep_epoch(self) -> int:
        """The epoch of the sleep that this member is in: that of the commit it obeys, or else that
        of the record (P40)."""
        return self.stopping or self.record.version.epoch

    @property
    def troubled(self) -> bool:
        """It has something that the status may report, or that sets it apart from other
        hibernating databases with the same members."""
        repair = self.repair
        return bool(
            self.error
            or self.conflict
            or self.lost
            or self.absent
            or repair.asked_at
            or repair.offers.heard
        )


@define
class NodeState:
    """All the state of one node."""

    config: Config
    store: str = ""
    created: int = 0
    life: int = 1
    promised: int = 0
    trail: tuple[Stay, ...] = ()
    whole: bool = False
    """The store holds all that this peer ever promised. Every field of
    :class:`protocol.wire.rows.Identity` is durable."""
    entropy: bytes = b""
    process: str = ""
    """Each process draws a new one (P63)."""
    twin: str = ""
    """Another process that peers have heard under this node's own peer id, or empty (P63)."""
    workers: set[int] = Factory(set[int])
    records: dict[str, Record] = Factory(dict[str, Record])
    by_name: dict[str, list[str]] = Factory(dict[str, list[str]])
    """Internal name → living incarnations. There is more than one only after a split (P15)."""
    context: Context = Factory(Context)
    names: dict[str, NamePromise] = Factory(dict[str, NamePromise])
    replicas: dict[str, Replica] = Factory(dict[str, Replica])
    pending: dict[str, Pending] = Factory(dict[str, Pending])
    seeking: dict[str, Seeking] = Factory(dict[str, Seeking])
    """By incarnation: the databases of other nodes for which clients of this node wait."""
    dropping: dict[str, Dropping] = Factory(dict[str, Dropping])
    """By incarnation."""
    leftovers: dict[str, Leftover] = Factory(dict[str, Leftover])
    """By incarnation (F80)."""
    forwarded: set[int] = Factory(set[int])
    """Unanswered requests that came from another node's gateway. They are never forwarded again
    (F93)."""
    lookups: set[int] = Factory(set[int])
    """Unanswered requests for which no database is created (R23)."""
    inquiries: dict[str, Inquiry] = Factory(dict[str, Inquiry])
    creations: dict[str, CreationRound] = Factory(dict[str, CreationRound])
    leases: dict[int, Lease] = Factory(dict[int, Lease])
    timers: Timers = Factory(Timers)
    by_ticket: dict[int, str] = Factory(dict[int, str])
    """Port ticket → the incarnation that holds it."""
    known: tuple[Peer, ...] = ()
    """All known nodes, sorted. Majorities of births are counted over them. All are durable, except
    those that come from the configuration."""
    nodes: dict[Peer, Known] = Factory(dict[Peer, Known])
    """The rows of the other known nodes: those that this node heard, or that a heard node named."""
    retired: set[Peer] = Factory(set[Peer])
    """Durable (P64)."""
    decommissioning: bool = False
    """An operator takes this node out of service (R68). Durable."""
    stopping: bool = False
    """This process is about to end (R68)."""
    forgotten: dict[str, dict[Peer, int]] = Factory(dict[str, dict[Peer, int]])
    """Incarnations whose promises were lost when the store was rolled back → the promises that the
    other members have reported (P62). The keys are durable."""
    peers: dict[Peer, PeerView] = Factory(dict[Peer, PeerView])
    away: dict[Peer, int] = Factory(dict[Peer, int])
    """Nodes that have said goodbye → when they want to be back (R68)."""
    silent: dict[Peer, int] = Factory(dict[Peer, int])
    """Known nodes that this one does not hear → when it noticed that."""
    repairs: set[str] = Factory(set[str])
    """Databases that this node woke because a member is gone (R44)."""
    uncopied: dict[str, Backoff] = Factory(dict[str, Backoff])
    """Sleeping databases of which this node is a member without a copy → when it has them woken."""
    vanished: set[str] = Factory(set[str])
    """Databases that sleep here, and whose data the last look at the disk has not found (F300)."""
    disk_short: bool = False
    """There is no room for more data here (F303)."""
    disk_spare: int = limits.BOUNDLESS
    disk_stored: int = 0
    strangers: set[Peer] = Factory(set[Peer])
    """Nodes of other clusters that were heard. Each is logged once."""
    syncing: bool = False
    sync_reason: str = ""
    """Why this node still listens, as an operator was last told."""
    synced: set[Peer] = Factory(set[Peer])
    """Nodes whose directories this process has merged (P61)."""
    unjoined: dict[Peer, str] = Factory(dict[Peer, str])
    """Nodes that have answered that they have not joined the cluster yet → their store. Empty: that
    store is not the node's first one (P61)."""
    exchanges: dict[Peer, Exchange] = Factory(dict[Peer, Exchange])
    """Exchanges of directories under way, by the peer that was asked."""
    asks: int = 0
    dots: dict[Dot, list[str]] = Factory(dict[Dot, list[str]])
    """Birth number → living incarnations. There is more than one only where a store was cloned
    (P14, F32)."""
    hashes: dict[str, int] = Factory(dict[str, int])
    in_leaf: dict[int, set[str]] = Factory(dict[int, set[str]])
    """Leaf → the incarnations in it."""
    leaves: dict[int, int] = Factory(dict[int, int])
    """The leaves of the digest tree that are not empty."""
    keys: dict[str, ApiKey] = Factory(dict[str, ApiKey])
    """By SHA-256 in hex: every API key that was ever known, including revoked and expired ones.
    Durable (P23)."""
    key_leaves: dict[int, int] = Factory(dict[int, int])
    """The leaves of the digest tree of the API keys."""
    root: bytes = b""
    """The digest of all leaves. Empty: a leaf has changed since, and it must be computed again."""
    tickets: int = 0
    runs: int = 0
    probes: int = 0
    proofs: int = 0
    reserves: int = 0
    held: set[str] = Factory(set[str])
    """The databases whose start waits (``Hosted.held``)."""
    late_at: int = 0
    """When this node was last late with its own work, or 0 (F178)."""
    lag: int = 0
    """How late it has been recently, on average (F274)."""
    overloaded: bool = False
    """That average has been very high, and not yet low again (F284)."""
    starting: set[str] = Factory(set[str])
    """The databases whose start keeps others waiting."""
    awake: set[str] = field(init=False, eq=False, repr=False, factory=set[str])
    """The hosted databases that count against ``max_databases`` (see :meth:`load`)."""
    lacking: set[str] = field(init=False, eq=False, repr=False, factory=set[str])
    """The hosted databases that cannot be served from here (``Hosted.lost``)."""
    of_app: Counter[str] = field(init=False, eq=False, repr=False, factory=Counter[str])
    """How many databases of each application are hosted."""
    alike: dict[Membership, SortedSet] = field(
        init=False, eq=False, repr=False, factory=dict[Membership, SortedSet]
    )
    """The hosted databases by their members. Most have the same few members, so a node that looks
    for a missing one need not go through all databases (F159)."""
    troubled: set[str] = field(init=False, eq=False, repr=False, factory=set[str])
    """With ``awake``, it contains every hosted database that is ``Hosted.troubled``. Whoever makes
    a hibernating one so adds it here; the next change of its state removes it if it is well."""
    catalog: Catalog = field(init=False, eq=False, repr=False, factory=Catalog)

    def __attrs_post_init__(self) -> None:
        for record in self.records.values():
            self.catalog.put(record)
        for replica in tuple(self.replicas.values()):
            self.add_replica(replica)

    @property
    def identity(self) -> Identity:
        """What this store says of itself, as its row has it."""
        return Identity(
            self.config.peer,
            self.store,
            self.created,
            self.life,
            self.process,
            self.promised,
            self.trail,
            self.whole,
            self.decommissioning,
        )

    def add_replica(self, replica: Replica) -> None:
        """Make this node a member of the database."""
        self.of_app[replica.record.creation.app] += 1
        self.replicas[replica.incarnation] = replica
        self.alike.setdefault(replica.record.membership, SortedSet()).add(replica.incarnation)
        self._account(replica)

    def remove_replica(self, incarnation: str) -> None:
        self.of_app[self.replicas[incarnation].record.creation.app] -= 1
        self._part(self.replicas.pop(incarnation))
        self.awake.discard(incarnation)
        self.lacking.discard(incarnation)
        self.troubled.discard(incarnation)
        self.vanished.discard(incarnation)
        self.held.discard(incarnation)
        self.starting.discard(incarnation)

    def turn_to(self, replica: Replica, *, state: str = "", process: Process | None = None) -> None:
        """Change the state or the process of a hosted database. Nothing else may change either of
        them: this method keeps the set of awake databases up to date, so that nobody has to count
        them."""
        replica.state = state or replica.state
        replica.process = process or replica.process
        self._account(replica)

    def renew(self, replica: Replica, record: Record) -> None:
        """There is a newer record of a hosted database."""
        self._part(replica)
        replica.record = record
        self.alike.setdefault(record.membership, SortedSet()).add(replica.incarnation)

    def _part(self, replica: Replica) -> None:
        alike = self.alike[replica.record.membership]
        alike.discard(replica.incarnation)
        if not alike:
            del self.alike[replica.record.membership]

    def lose(self, replica: Replica, lost: Lost) -> None:
        """Note why a hosted database cannot be served from here; empty: it can."""
        replica.lost = lost
        self._account(replica)

    def hold(self, replica: Replica, start: Start) -> None:
        """The start of a database is ready to go, and waits for its turn."""
        replica.held = start
        self.held.add(replica.incarnation)

    def start(self, replica: Replica) -> None:
        """The start goes on."""
        replica.held = None
        self.held.discard(replica.incarnation)
        self.starting.add(replica.incarnation)

    def _account(self, replica: Replica) -> None:
        """Bring the sets of hosted databases up to date with this one."""
        incarnation = replica.incarnation
        (self.awake.add if replica.awake else self.awake.discard)(incarnation)
        (self.lacking.add if replica.lost else self.lacking.discard)(incarnation)
        (self.troubled.add if replica.troubled else self.troubled.discard)(incarnation)
        if replica.process != "none":
            self.vanished.discard(incarnation)
        else:
            replica.election = None
            self.timers.clear("election", incarnation)
        if replica.process != "starting":
            replica.held = None
            self.held.discard(incarnation)
            self.starting.discard(incarnation)
            self.timers.clear("start", incarnation)

    def living(self, internal: str) -> list[Record]:
        return [self.records[incarnation] for incarnation in self.by_name.get(internal, ())]

    def load(self) -> int:
        """How many databases count against ``max_databases``: those that have a process or are
        about to have one, and offers in flight (F6). Sleeping ones cost nothing but disk and do not
        count (F49). Each heartbeat carries this number, so it must be cheap to compute."""
        return len(self.awake) + len(self.leases)
