"""All effects of the engine: everything that it wants done, as values.

One step returns one :class:`Effects`. **The order is part of the contract** (after etcd raft's
``Ready``):

1. ``writes`` are made durable, all of one step in one transaction. When that fails, the process
   stops and does nothing of the rest: whatever is sent must have been made durable first (P1, P3).
2. Then come the ``actions``, in their order. None waits for the outcome of the one before it.
3. Then come ``sends`` and ``broadcasts``. The runtime does not retry them: the protocol handles a
   lost message.
4. ``decisions`` are shown in logs and timelines. They change nothing.

A driver may join several steps. It then makes all their writes durable first, in order and in one
transaction, and carries out the rest after that, in order.
"""

from __future__ import annotations

from typing import Literal

from attrs import frozen

from protocol.wire.messages import Message
from protocol.wire.records import ApiKey, AppLimit, Seal

Problem = Literal[
    "insufficient-nodes",
    "max-databases",
    "no-ports",
    "instance-failed",
    "create-timeout",
    "wake-timeout",
    "invalid-name",
    "busy",
    "not-a-member",
    "not-retired",
    "not-drained",
    "key-refused",
    "members-unheard",
    "no-such-database",
]
"""The reasons for which a client's request is refused. Each comes with a detail that names its
cause (R61)."""

Mode = Literal["found", "join", "restart"]


@frozen
class Write:
    """One durable row. ``value`` replaces what the key had; None deletes the key."""

    key: str
    value: bytes | None


@frozen
class ReservePorts:
    """Reserve an HTTP port and a Raft port for ``ticket``. → PortsReserved | PortsRefused, with the
    same ``reservation``.

    The runtime takes the preferred ports if they can be bound now (0: none is preferred), and
    otherwise random ones from the configured ranges (R47). If the ticket has ports already, it
    keeps those that it gets again, and gives the others back."""

    ticket: int
    http: int = 0
    raft: int = 0
    reservation: int = 0


@frozen
class HoldPort:
    """Note the Raft port of a database that does not run, without probing it. Other databases may
    get the same port, but then none of them binds it for itself (F360)."""

    ticket: int
    raft: int


@frozen
class ReleasePorts:
    """End the reservation of ``ticket``. If it has none, nothing changes (F83). Unless ``raft``,
    its Raft port stays noted as by :class:`HoldPort`."""

    ticket: int
    raft: bool = True


@frozen
class Start:
    """Start rqlited on the incarnation's directory. → ProcessReady at most once, then exactly one
    ProcessExited."""

    internal: str
    incarnation: str
    run: int
    mode: Mode
    """``found`` makes the directory and its marker, and founds the Raft group. ``join`` makes them
    too, and joins the members in ``join``. ``restart`` needs the marker and the Raft state intact,
    and otherwise ends at once with the cause ``data_missing`` (P54); the members in ``join`` then
    learn its changed address (P42)."""
    node_id: str
    http: int
    raft: int
    join: tuple[str, ...] = ()
    peers: tuple[tuple[str, str], ...] | None = None
    """(node id, Raft address) pairs for a ``peers.json`` that is written under a promised epoch.
    None: a ``peers.json`` that is found is removed first (P42, F55)."""
    sources: tuple[str, ...] = ()
    """The other members, which may have the database's TLS identity. A member without it asks them
    for it before it starts."""
    yields: bool = False
    """It stands for election later than the others, so it leads only if they cannot (R68)."""
    votes: bool = True
    """False: it only copies what the others have, and nobody waits for its vote (F185)."""
    incomplete: bool = False
    """Its copy was only begun, so its log may be blank. Without ``join``, it waits for a leader
    that knows it (F305). Any other ``restart`` on a blank log ends with ``data_missing`` (F306)."""


@frozen
class CheckRestore:
    """Find out whether the starting rqlited has yet to finish restoring the snapshot of ``seal``.
    It takes no part in Raft before that. In doubt the answer is no. → RestoreChecked with the same
    ``requester`` and ``number``, always (F392)."""

    internal: str
    incarnation: str
    seal: Seal
    requester: str
    number: int


@frozen
class ExtendWake:
    """Tell all workers that the start of this database makes progress, so that their queries go on
    waiting for it (F391)."""

    app: str
    name: str


@frozen
class Probe:
    """Ask a ready rqlited for its counters and indexes, after a strong read if ``strong``. → Probed
    with the same ``token``, always. ``reads`` may limit it to the request counter, or to the status
    (index, leader, voters and sizes); the other fields of the outcome are then zero."""

    incarnation: str
    run: int
    token: int
    strong: bool = False
    reads: Literal["all", "counter", "status"] = "all"


@frozen
class Campaign:
    """Send Raft's ``TimeoutNow`` to this rqlited, so that it starts an election. Nothing is sent
    after ``deadline`` (µs, the clock of the inputs), or if it knows a leader on another node
    than ``leader``: the engine may have decided on an outdated view."""

    incarnation: str
    run: int
    deadline: int
    leader: str


@frozen
class CheckLeader:
    """Try to reach the member at this Raft address, for as long as a leader's lease lasts. →
    LeaderChecked with the same ``token``, always."""

    incarnation: str
    run: int
    token: int
    address: str


@frozen
class RemoveVoters:
    """Take these node ids out of the Raft configuration, then make a strong read. → VotersRemoved
    with the same ``epoch``, always. A member that copies there without a vote leaves it under all
    its node ids.

    Only the Raft leader does this, and only while a majority of the remaining voters listens."""

    incarnation: str
    run: int
    epoch: int
    node_ids: tuple[str, ...]


@frozen
class Snapshot:
    """Move the contents of the WAL into the database file and read the applied index. →
    Snapshotted, always."""

    incarnation: str
    run: int


@frozen
class Contents:
    """Compute a digest of the copy. Members with equal copies get equal digests. → ContentsRead,
    always."""

    internal: str
    incarnation: str
    run: int
    thorough: bool
    """Compute it from the rows, whatever the file looks like; otherwise from the bytes of the
    file."""


@frozen
class Terminate:
    """Send SIGTERM now, and SIGKILL after ``kill_after`` microseconds (0: SIGKILL now). The exit
    comes back as ProcessExited. If ``run`` is not the current run, nothing happens. A second one
    sends no further SIGTERM, and may only bring the SIGKILL forward."""

    incarnation: str
    run: int
    kill_after: int


@frozen
class Trash:
    """Move the incarnation's directory to the trash: its birth was never acknowledged, or it was
    dropped."""

    internal: str
    incarnation: str
    members: tuple[str, ...] = ()
    """If this node was a member to the end: all that were. Most of them have each write (F263)."""


@frozen
class Gate:
    """Open or close the door of this database at ``worker`` (None: at all workers). → GateAck from
    each of them.

    An open door leads to the rqlited at HTTP port ``http``. Within a process, generations only
    grow."""

    worker: int | None
    app: str
    name: str
    incarnation: str
    generation: int
    open: bool
    http: int


@frozen
class Forget:
    """Tell all workers that this node has no door for this database any more, because it sleeps or
    was dropped."""

    incarnation: str


@frozen
class Answer:
    """Answer an :class:`protocol.inputs.DatabaseRequest` or an operator's command.

    To an ``DatabaseRequest``, ``problem`` None means that the door is open: a :class:`Gate` effect
    came before. To a command (``request`` is negative), it means that the command is carried out,
    and ``detail`` describes the result."""

    request: int
    problem: Problem | None = None
    detail: str = ""


@frozen
class Halt:
    """End this process as SIGTERM would, once all effects of this step are carried out. Report
    ``reason``, one line, as the cause. Nothing may start the process again automatically."""

    reason: str


@frozen
class Hop:
    """A member's gateway: the address where it takes queries from other nodes' gateways
    (``host:port``), and the SHA-256 of its certificate. Both come from its signed heartbeats
    (F93)."""

    peer: str
    gateway: str
    fingerprint: bytes


@frozen
class Route:
    """Answer an :class:`protocol.inputs.DatabaseRequest`: other nodes serve this database. ``hops``
    are their gateways, the best first, and at least one."""

    request: int
    incarnation: str
    app: str
    name: str
    hops: tuple[Hop, ...]


@frozen
class TrustGateways:
    """Tell ``worker`` (None: all workers) from which other gateways it takes queries: only from
    those whose certificate has one of these fingerprints (F93). The list replaces the earlier
    one."""

    worker: int | None
    fingerprints: tuple[bytes, ...]


@frozen
class Keys:
    """Send these API keys to ``worker`` (None: to all workers), because they are new or have
    changed. A worker that has just joined receives all keys, in parts."""

    worker: int | None
    keys: tuple[ApiKey, ...]
    complete: bool
    """This node has merged the keys of the other nodes, so a worker can refuse a key that it never
    received. False: the node still listens, and may not know that key yet (P61)."""


@frozen
class Limits:
    """Pass these new or changed limits of applications to the gateway (R69)."""

    changed: tuple[AppLimit, ...]


@frozen
class KeepCopy:
    """A clean stop has left the database file with the contents that ``seal`` names. The runtime
    notes which file that is. It then syncs the file and stores the note beside it, so that a later
    process of this node can recognize the file (F390). There is no outcome."""

    internal: str
    incarnation: str
    seal: Seal


@frozen
class SealedCopy:
    """Tell ``worker`` whether it may read the copy that this sleeping database left at its clean
    stop.

    ``open`` permits it, in answer to a :class:`protocol.inputs.ReadSealed`. Otherwise the worker
    must stop reading, whatever was permitted before. → SealedAck"""

    worker: int
    app: str
    name: str
    incarnation: str = ""
    """Empty: this node has no copy to read, and the worker acknowledges nothing."""
    internal: str = ""
    generation: int = 0
    """Within a process, generations only grow."""
    open: bool = False
    current_at: int = 0
    """The copy contains everything that was acknowledged until then (µs, the clock of the
    inputs)."""
    hops: tuple[Hop, ...] = ()
    """Gateways that may have a copy, the best first, when this node has none."""
    proven: bool = False
    """The copy was current when the worker asked (P35)."""
    seal: Seal | None = None
    """With ``open``: the runtime passes the permission on only if the file is still the one that a
    :class:`KeepCopy` named with this seal. Otherwise it reports that there is no copy (F390)."""
    retry: bool = False
    """Without ``open``: a start is about to begin, and the copy can be read again once it has. The
    worker may ask again in a moment (F392)."""


Action = (
    ReservePorts
    | HoldPort
    | ReleasePorts
    | Start
    | CheckRestore
    | ExtendWake
    | Probe
    | Campaign
    | CheckLeader
    | RemoveVoters
    | Snapshot
    | Contents
    | Terminate
    | Trash
    | Gate
    | Forget
    | Answer
    | Halt
    | Route
    | TrustGateways
    | Keys
    | Limits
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
    """The P-number of the law that it follows, or empty."""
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
