"""Messages between nodes about themselves and their directories.

They carry heartbeats, news of stores that were rolled back, and the exchange of directories
(anti-entropy). A message that comes late, again or out of order does nothing
(:mod:`protocol.wire.messages`).
"""

from __future__ import annotations

from typing import Final, NamedTuple

from attrs import frozen

from protocol.wire.records import ApiKey, AppLimit, Record
from protocol.wire.rows import NamePromise, Stay


class Counted(NamedTuple):
    """A known node, as the sender counts it. ``store`` and ``life``: its newest store that the
    sender knows, if any (P62). ``joined``: its store may be whole, so it may take part in decisions
    (P61)."""

    peer: str
    store: str
    life: int
    joined: bool


class Awaited(NamedTuple):
    """A node that said goodbye, and in how many µs it wants to be back (R68)."""

    peer: str
    left: int


@frozen
class Heartbeat:
    """Broadcast by every node in every health interval, and sent directly to a peer that has just
    connected. Its size depends on the number of nodes, never on the number of databases.

    ``store``, ``created``, ``life``, ``promised``, ``trail`` and ``whole`` describe the sender's
    store, as its row does (P62). ``room``: how many more databases it could take. ``root``: the
    digest of its directory. ``syncing``: it promises nothing yet (P61). ``joining``: the nodes of
    ``known`` whose store was never whole. ``retired``: the nodes that operators retired (P64).

    ``process``: each process draws a new one. ``twin``: another process under the same peer id,
    which peers have reported to the sender (P63). ``addresses``: the multiaddrs at which it can be
    dialled. ``gateway``: where its gateway takes queries from other gateways (``host:port``, or
    empty). ``fingerprint``: the SHA-256 of the certificate that this gateway shows, also when it
    forwards a query.

    ``away``: the sender was told to stop, and wants to be back within so many µs. ``awaited``: the
    others that have said so to it, and are not back. ``decommissioning``: an operator takes it out
    of service (R68). ``zone`` and ``stored``: its ``node.zone``, and the bytes of all its replicas,
    for placement."""

    cluster: str
    store: str
    created: int
    known: tuple[str, ...]
    heard: tuple[str, ...]
    room: int
    root: bytes
    syncing: bool
    addresses: tuple[str, ...] = ()
    gateway: str = ""
    fingerprint: bytes = b""
    life: int = 1
    process: str = ""
    promised: int = 0
    trail: tuple[Stay, ...] = ()
    whole: bool = True
    joining: tuple[str, ...] = ()
    retired: tuple[str, ...] = ()
    twin: str = ""
    away: int = 0
    awaited: tuple[Awaited, ...] = ()
    decommissioning: bool = False
    zone: str = ""
    stored: int = 0


@frozen
class DecommissionOrder:
    """Direct: an operator takes the receiver out of service, or wants it to stay (R68)."""

    begin: bool


@frozen
class Twin:
    """Broadcast, meant for ``peer``: the process ``process`` under your peer id speaks again,
    although another one had spoken since. That process names ``twin`` as the other one (P63)."""

    peer: str
    process: str
    twin: str


@frozen
class Echo:
    """Direct: the newest state of the receiver's store that the sender knows. If the store is
    behind that, it was rolled back (P62)."""

    store: str
    life: int
    process: str
    promised: int


class HighestPromise(NamedTuple):
    """The highest epoch that a member has promised for an incarnation, or has seen in use."""

    incarnation: str
    epoch: int


@frozen
class Recall:
    """Direct, to another member: what have you promised for these? The sender lost its own promises
    when its store was rolled back (P62)."""

    incarnations: tuple[str, ...]


@frozen
class Recalled:
    """Direct: the answer, for those incarnations of which both nodes are members."""

    promises: tuple[HighestPromise, ...]


class Entry(NamedTuple):
    """One record of a leaf, without its contents. ``hash`` is the first 8 bytes of its digest."""

    incarnation: str
    hash: bytes


class SyncCursor(NamedTuple):
    """Where a round of an exchange begins: at this leaf, and after this internal name."""

    leaf: int = 0
    name: str = ""


SYNC_START: Final = SyncCursor()


@frozen
class SyncRequest:
    """Direct: these are the leaves of my digest tree; list what differs in yours.

    ``leaves``: those that are not empty, ascending, each as one byte for its number and 16 for the
    leaf. ``keys``: the same for the API keys. ``number``: the sender's count of rounds; all
    messages of this round carry it. The other fields describe the sender's store, as in a
    heartbeat. A sender whose store is not whole also receives the promises of names (P61)."""

    number: int
    leaves: bytes
    keys: bytes
    store: str
    life: int
    process: str
    promised: int
    trail: tuple[Stay, ...]
    whole: bool
    cursor: SyncCursor = SYNC_START


@frozen
class SyncPage:
    """Direct: everything that the sender has in one leaf, with incarnations in (``after``,
    ``upto``]. An empty ``upto`` means to the end. The sender does not have what is missing from
    this range: it was dropped there, or never seen. The sender says which of the two when it is
    asked (P20)."""

    number: int
    page: int
    leaf: int
    after: str
    upto: str
    entries: tuple[Entry, ...]


@frozen
class SyncNames:
    """Direct, to a node whose store is not whole: promises of names. The receiver may once have
    given them itself (P10, P61)."""

    number: int
    page: int
    promises: tuple[NamePromise, ...]


@frozen
class SyncDone:
    """Direct: the round had ``pages`` pages, and all are sent. ``whole``: the sender's store is
    whole, so a listening node may count this directory. ``known``: the nodes that the sender
    counts; the receiver counts them too before it counts this answer. ``store`` and ``life``: the
    sender's own; they show whether its store can ever have been whole (P61). ``rest``: where the
    next round begins, or None if this was the last one."""

    number: int
    pages: int
    whole: bool
    store: str = ""
    life: int = 1
    known: tuple[Counted, ...] = ()
    rest: SyncCursor | None = None


@frozen
class SyncWant:
    """Direct, the result of comparing a page, in batches. ``want``: send me these. ``have``: I have
    these, and you did not list them. ``gone``: you listed these, and I have seen them and hold them
    no more, so they are dropped (P20, F26)."""

    number: int
    batch: int
    want: tuple[str, ...]
    have: tuple[str, ...]
    gone: tuple[str, ...]


@frozen
class SyncRecords:
    """Direct, in answer to one batch: the records, which of the others the sender wants in return,
    and which are dropped. With number 0: records that the receiver asked for, or of which the
    sender knows a newer version."""

    number: int
    batch: int
    records: tuple[Record, ...]
    want: tuple[str, ...]
    gone: tuple[str, ...]


@frozen
class SyncKeys:
    """Direct: all API keys in the leaves that differ, as the sender knows them (P23)."""

    number: int
    page: int
    keys: tuple[ApiKey, ...]


@frozen
class KeyUpdate:
    """Broadcast: an API key was created or revoked (P23)."""

    key: ApiKey


@frozen
class SyncLimits:
    """Direct: the applications' limits in the leaves that differ. With number 0, a broadcast of
    those that an operator has just changed (R69)."""

    number: int
    page: int
    limits: tuple[AppLimit, ...]
