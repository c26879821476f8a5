"""The engine's outputs: values that describe what the driver must do.

One step returns one :class:`Effects`. **The order is part of the contract**, as with etcd raft's
``Ready``:

1. Commit ``writes`` in one transaction. If that fails, stop the process and do nothing else: no
   message may rely on a write that is not durable (P1, P3).
2. Begin the ``actions`` in order. None waits for the outcome of an earlier one. "→" in a docstring
   names the input that reports the outcome.
3. Send ``sends`` and ``broadcasts``, without retries: the protocol tolerates lost messages.
4. Log the ``decisions``. They change nothing.

A driver may batch steps: all their writes in order in one transaction, then the rest in order.

The effects that gateway workers receive unchanged are defined in :mod:`protocol.workers`.
"""

from __future__ import annotations

from typing import Literal

from attrs import frozen

from protocol.ids import Peer
from protocol.wire.messages import Message
from protocol.wire.records import (
    FIRST_GENERATION,
    AppLimit,
    Generation,
    Position,
    Record,
    Seal,
)
from protocol.workers import (
    Described,
    ExtendWake,
    Forget,
    Hop,
    Keys,
    LeaseGranted,
    Route,
    TrustGateways,
)

Problem = Literal[
    "insufficient-nodes",
    "max-databases",
    "instance-failed",
    "create-timeout",
    "wake-timeout",
    "invalid-name",
    "bad-request",
    "busy",
    "not-a-member",
    "rejected",
    "members-unheard",
    "no-such-database",
    "exists",
    "quota-reached",
    "storage-low",
]
"""The reasons for which a request can be rejected. Each comes with a detail that names the cause
(R61)."""

Mode = Literal["bootstrap", "join", "restart"]


@frozen
class Write:
    """One durable row. ``value`` replaces what the key had; None deletes the key."""

    key: str
    value: bytes | None


@frozen
class Start:
    """Start rqlited on the incarnation's directory. → ProcessReady at most once, then exactly one
    ProcessExited."""

    internal: str
    incarnation: str
    run: int
    mode: Mode
    """``bootstrap`` starts no process. It fetches the origin from ``sources`` as :class:`Fetch`
    does, begins the generation, durably writes a directory whose snapshot has the origin and
    ``voters``, and exits with ``bootstrapped``. A directory of this ``node_id`` stays (P12).
    ``join`` creates an empty directory, and joins the members in ``join``. ``restart`` needs the
    marker and the Raft state, or exits at once with ``data_missing`` (P54). It also joins the
    members in ``join``, which may not know it yet."""
    node_id: str
    join: tuple[str, ...] = ()
    sources: tuple[str, ...] = ()
    """The other members of the database."""
    votes: bool = True
    """If false, the member joins as a non-voter."""
    incomplete: bool = False
    """If true, the member has not caught up yet, so its log may be blank. Without ``join``, it
    waits for a leader that knows it. Any other ``restart`` on a blank log exits with
    ``data_missing``."""
    generation: Generation = FIRST_GENERATION
    """The generation, and so the Raft group, to which the member belongs."""
    voters: tuple[tuple[str, str], ...] = ()
    """For ``bootstrap``: the (node id, Raft address) pairs of the first configuration."""
    accepts: bool = True
    """If false, no Raft connection may reach this rqlited, because its node is not at the address
    in the record. That address may have been another member's, and Raft does not check whom it has
    reached, so a member could count its own vote twice (P79)."""


@frozen
class Fetch:
    """Make this node's history of the incarnation hold ``generation.origin`` and ``generation.end``
    durably, by itself: by hard links if they are on this node, else from ``sources``, else from the
    bucket. Once the generation is published, those positions may expire, and ``generation.start``
    is enough. → Fetched with the same ``request``, always.

    It is idempotent, and a repetition joins a running fetch. A log's tail that is not known to be
    committed is kept as *provisional*, under its ``LogEnd``, and is no history yet. So it does no
    harm to fetch a successor that is never chosen.
    """

    request: int
    internal: str
    incarnation: str
    generation: Generation
    sources: tuple[Peer, ...]


@frozen
class BeginGeneration:
    """Begin a generation that has been published. History links the generation to its origin, and
    promotes the provisional tail through ``generation.end``. An older generation's Raft directory
    is then set aside, and deleted once nothing of it is needed. This effect is idempotent, and has
    no outcome."""

    internal: str
    incarnation: str
    generation: Generation


@frozen
class Archive:
    """Copy the log's writes up to index ``through``, which is known to be committed (H1), into the
    history, perhaps with a ``checkpoint``. With a ``request``, also copy those that the replica's
    snapshot includes, and find the last write of the log. → Archived, always."""

    internal: str
    incarnation: str
    generation: int
    through: int
    checkpoint: bool
    request: int = 0


@frozen
class ReadLogEnd:
    """Read the last entry of a stopped replica's log, and keep the tail that is not archived as
    provisional, so that peers can fetch it. → LogEndRead with the same ``request``, always."""

    request: int
    internal: str
    incarnation: str
    generation: int


@frozen
class Upload:
    """Put what the bucket lacks of this node's history of the incarnation. If nothing is new, that
    costs no request. → Uploaded, always. Success means that the bucket has all writes up to
    ``through``."""

    internal: str
    incarnation: str
    through: Position
    verify: bool = False
    """Also read back all that ``through`` needs (H7). If this node has no files of the history, the
    upload succeeds at once, and is not ``verified``."""
    listed: bool = False
    """Find out how far the bucket reaches, even if nothing is new."""


@frozen
class Evict:
    """Delete this node's history of the incarnation, and the Raft directories of generations before
    ``generation``. It has no outcome. A later Fetch waits for it."""

    internal: str
    incarnation: str
    generation: int


@frozen
class CheckRestore:
    """Check whether a starting rqlited is still restoring the snapshot of ``seal``, and so takes no
    part in Raft yet. In doubt the result is no. → RestoreChecked, always."""

    internal: str
    incarnation: str
    seal: Seal
    requester: str
    number: int


@frozen
class Probe:
    """Read a ready rqlited's index, leader, voters and sizes, after a strong read if ``strong``.
    → Probed with the same ``token``, always. A paused rqlited whose gate is open is not resumed,
    unless its leader or voters have changed. Its index then covers all its writes, but maybe not
    the strong reads after them."""

    incarnation: str
    run: int
    token: int
    strong: bool = False


@frozen
class Pause:
    """Treat an rqlited as paused, unless it is in use again. With ``stops`` it gets SIGSTOP. The
    next use ends the pause at once, so no other effect has to know about it."""

    incarnation: str
    run: int
    stops: bool


@frozen
class Resume:
    """Use an rqlited for a moment, which ends its pause. → UsageChanged."""

    incarnation: str
    run: int


@frozen
class CheckFollowers:
    """Compare the logs and terms of the members at these Raft addresses with this leader's log. The
    leader is not resumed for that. → FollowersChecked with the same ``token``, unless the run
    ends."""

    incarnation: str
    run: int
    token: int
    addresses: tuple[str, ...]
    timeout: int
    """How long a member may take to respond (µs)."""


@frozen
class StepDown:
    """Make this rqlited a follower without a leader, in the next term. The writes that wait in it
    end with an unknown outcome. → LeaderChanged, unless that fails."""

    incarnation: str
    run: int
    timeout: int
    """How long rqlited may take to respond (µs)."""


@frozen
class Depose:
    """If the members at ``needed`` of these Raft addresses respond, and none leads, make those
    members and this one step down. → Deposed, only if that has succeeded."""

    incarnation: str
    run: int
    addresses: tuple[str, ...]
    needed: int
    timeout: int
    """How long a member may take to respond (µs)."""


@frozen
class Campaign:
    """Send Raft's ``TimeoutNow`` to this rqlited, so that it starts an election. Nothing is sent
    after ``deadline`` (µs, the clock of the inputs), or once it has reported a leader more than
    ``leaders_seen`` times: the pre-vote says nothing about that leader's leases (P80).

    → LeaderChanged if it wins. Raft does not report a defeat. → CampaignEnded with the same
    ``token`` if nothing was sent, or a moment after the members at the Raft addresses
    ``supporters`` have voted. If they are slow, there may be no outcome."""

    incarnation: str
    run: int
    token: int
    deadline: int
    leaders_seen: int
    supporters: tuple[str, ...]


@frozen
class CheckLeader:
    """Ask the member at this Raft address whether it leads, until it says so, or for
    ``timeout`` µs. → LeaderChecked with the same ``token``, unless the run ends."""

    incarnation: str
    run: int
    token: int
    address: str
    timeout: int


@frozen
class RemoveVoters:
    """Remove these node ids from the Raft configuration, then make a strong read. A non-voter is
    removed under all its node ids. Only the leader does this, and only while a majority of the
    remaining voters is reachable. → VotersRemoved with the same ``epoch``, always."""

    incarnation: str
    run: int
    epoch: int
    node_ids: tuple[str, ...]


@frozen
class Snapshot:
    """Checkpoint the WAL into the database file and read the applied index. → Snapshotted,
    always."""

    incarnation: str
    run: int


@frozen
class Contents:
    """Compute a digest of the replica's data. Replicas with equal data have equal digests. →
    ContentsRead, unless the run has ended."""

    internal: str
    incarnation: str
    run: int


@frozen
class Terminate:
    """Send SIGTERM now, and SIGKILL after ``kill_after`` microseconds (0: SIGKILL now). The exit
    comes back as ProcessExited. If ``run`` is not the current run, nothing happens. A second one
    sends no further SIGTERM, and may only bring the SIGKILL forward."""

    incarnation: str
    run: int
    kill_after: int


@frozen
class RemoveReplica:
    """Give up a stopped replica's directory. If its database was dropped, the rest of its log goes
    into its history, for an undrop. Otherwise it is set aside."""

    internal: str
    incarnation: str
    record: Record | None = None
    """The database's last record, if this node was a member. A majority of the members in that
    record has each write."""
    log: Literal["complete", "partial", "unstarted"] = "partial"
    """The state of the replica's log. A ``partial`` log may lack what this member has acknowledged.
    ``unstarted`` means that there is no log, because this member has not bootstrapped the record's
    generation."""
    prepared: bool = False
    """Whether this member has prepared the drop, as a majority has. An undrop needs their records,
    so the runtime stores that of such a member durably before the step's writes erase it."""


@frozen
class Gate:
    """Open or close the database's gate at ``worker`` (None: all). An open gate admits queries to
    the rqlited at port ``http``. Generations only grow within a process. → GateAck from each."""

    worker: int | None
    app: str
    name: str
    incarnation: str
    generation: int
    open: bool
    http: int
    handover: bool = False
    """The gate is closed for a change of leader. Queries wait for it, and try no other member."""


@frozen
class Answer:
    """The response to a :class:`protocol.inputs.DatabaseRequest` or an operator's command.

    ``problem`` None means success. For a query, an earlier :class:`Gate` has opened the gate. For a
    command (``request`` is negative), ``detail`` describes the result.
    """

    request: int
    problem: Problem | None = None
    detail: str = ""


@frozen
class Halt:
    """Shut down as on SIGTERM after this step's effects, and report ``reason`` (one line). Nothing
    may restart the process automatically."""

    reason: str
    rolled_back: bool = False
    """If true, ``reason`` is the evidence that the data directory has gone back in time. No node
    may run on that directory again (P71)."""


@frozen
class Limits:
    """Pass these new or changed limits of applications to the gateway (R69)."""

    changed: tuple[AppLimit, ...]


@frozen
class KeepCopy:
    """A clean stop has left the database file with the contents that ``seal`` names. The runtime
    records the file's identity, syncs the file, and then stores the record beside it, so that a
    later process can recognize the file. There is no outcome."""

    internal: str
    incarnation: str
    seal: Seal


@frozen
class SealedCopy:
    """Grant (``open``) or revoke the permission of ``worker`` to read the file that a clean stop
    has left. A grant responds to :class:`protocol.inputs.ReadSealed`, and means that the copy was
    current after that request (P35). → SealedAck"""

    worker: int
    app: str
    name: str
    incarnation: str = ""
    """This is empty if the node has no copy to read. The worker then acknowledges nothing."""
    internal: str = ""
    generation: int = 0
    """Within a process, generations only grow."""
    open: bool = False
    hops: tuple[Hop, ...] = ()
    """Gateways that may have a copy, the best first, when this node has none."""
    seal: Seal | None = None
    """With ``open``: the runtime passes the permission on only if the file is still the one that a
    :class:`KeepCopy` named with this seal. Otherwise it reports that there is no copy."""
    retry: bool = False
    """Without ``open``: the copy is readable again once an imminent start has begun."""


Action = (
    Start
    | Fetch
    | BeginGeneration
    | ReadLogEnd
    | CheckRestore
    | ExtendWake
    | Probe
    | Pause
    | Resume
    | CheckFollowers
    | StepDown
    | Depose
    | LeaseGranted
    | Campaign
    | CheckLeader
    | RemoveVoters
    | Snapshot
    | Contents
    | Terminate
    | RemoveReplica
    | Gate
    | Forget
    | Answer
    | Halt
    | Route
    | TrustGateways
    | Keys
    | Limits
    | Described
    | Archive
    | Upload
    | Evict
    | KeepCopy
    | SealedCopy
)


@frozen
class Send:
    """A message to one peer, over the persistent direct stream."""

    to: str
    message: Message


@frozen
class Decision:
    """What the engine did, and why. Logs, golden traces and timelines all show this one text."""

    event: str
    """The name of the event (R60), or a short verb phrase."""
    database: str = ""
    """The internal name, or empty."""
    because: str = ""
    """The reason, in plain words."""
    invariant: str = ""
    """The number of the invariant that the decision follows, or empty."""
    fields: tuple[tuple[str, str | int | float], ...] = ()
    """Structured fields for the log."""


@frozen
class Effects:
    """All effects of one step, in the order documented at the top of this module."""

    writes: tuple[Write, ...] = ()
    actions: tuple[Action, ...] = ()
    sends: tuple[Send, ...] = ()
    broadcasts: tuple[Message, ...] = ()
    decisions: tuple[Decision, ...] = ()


NOTHING = Effects()
