"""The values of the directory (database records, API keys, limits), and how replicas of them merge.

Only one node may write in each epoch, so the versions of a record are totally ordered (P5). A merge
is a semilattice join: order and repetition do not matter, and no wall clock decides.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from operator import attrgetter
from typing import Annotated, Final, Literal, NamedTuple

from attrs import evolve, frozen

from protocol import limits
from protocol.ids import DatabaseName, Dot, Peer, check_pattern, dot_of, node_id
from protocol.wire.versions import Since

Phase = Literal["active", "hibernating", "quarantined"]
"""The phase on which all nodes agree. Finer states (idle, waking, …) are each member's own view:
``protocol.charts.lifecycle``."""

Scope = Literal["read", "write", "admin", "operator"]
"""What a key may do. An operator key belongs to no application, and manages the cluster (R70)."""
SCOPES: Final[tuple[Scope, ...]] = ("read", "write", "admin")
"""The scopes within an application. Each includes those before it."""
_KEY_ID: Final = re.compile(r"[0-9a-f]{8}")
_POSITION: Final = re.compile(r"([0-9]{1,18})\.([0-9]{1,18})")


class Position(NamedTuple):
    """A point in a database's history: the state after the Raft entry ``index`` of a generation.
    Its text is ``generation.index``, such as ``3.1042``."""

    generation: int
    index: int  # pyright: ignore[reportIncompatibleMethodOverride]

    def __str__(self) -> str:
        return f"{self.generation}.{self.index}"

    @classmethod
    def parse(cls, text: str) -> Position:
        """Parse a text such as ``3.1042``. Raises ValueError if it is not a position."""
        found = _POSITION.fullmatch(text)
        if found is None:
            raise ValueError(f"{text[:64]!r} is not a position, such as 3.1042")
        return cls(int(found[1]), int(found[2]))


class LogEnd(NamedTuple):
    """The last entry of a stopped member's log. The greater of two is the newer log (Raft, §5.4.1).
    The entry may not be committed."""

    generation: int
    term: int
    index: int  # pyright: ignore[reportIncompatibleMethodOverride]

    @property
    def position(self) -> Position:
        return Position(self.generation, self.index)


class Origin(NamedTuple):
    """The contents with which a generation begins: a position in some history."""

    history: str = ""
    """The id of an incarnation, or ``staged-<hex>`` for an imported file. An empty string stands
    for the empty database."""
    position: Position = Position(0, 0)
    term: int = 0
    """If this is not 0, the position is the end of a stopped log with this last term, so the log's
    tail may not be archived yet."""


EMPTY: Final = Origin()


@frozen
class Generation:
    """One Raft group of an incarnation. Each member bootstraps it from ``origin`` (P12)."""

    number: int = 1
    """The generation's number, which equals ``Version.generation`` and ``Stamp.generation`` of the
    record."""
    origin: Origin = EMPTY
    index: int = 1
    """The Raft index of the generation's first snapshot, so that ``Position(number, index)`` has
    the origin's contents. It is never below the index of ``end``."""
    end: LogEnd | None = None
    """Where the previous generation ended."""
    evicted: bool = False
    """If true, the members hold no files, and only the bucket has the origin."""

    @property
    def start(self) -> Position:
        """The position that has the origin's contents."""
        return Position(self.number, self.index)


FIRST_GENERATION: Final = Generation()


class Version(NamedTuple):
    """A record's version, compared field by field (P5). ``generation`` is the number of the Raft
    group, ``sequence`` counts the writes within an epoch. ``writer`` is a store id, or the
    founder's peer id in a record that a restored cluster has not given members yet."""

    generation: int
    epoch: int
    sequence: int
    writer: str


class Attempt(NamedTuple):
    """The n-th attempt to create a name. A higher attempt supersedes a lower one (P10)."""

    n: int
    coordinator: Peer


Membership = tuple[int, tuple[tuple[Peer, str, int], ...]]
"""The wanted number of members, and each member with its host and Raft port. The port of a
candidate is 0."""


class Stamp(NamedTuple):
    """The version of the ``members`` register: (generation, epoch, sequence within the
    epoch). An epoch has one writer, so two changes never have the same stamp (P22)."""

    generation: int
    epoch: int
    sequence: int


class Seal(NamedTuple):
    """Proof that all members stopped cleanly in ``epoch``, with everything up to index ``applied``
    in the database file (P34)."""

    epoch: int
    applied: int


class Preference(NamedTuple):
    """An operator's override of the settings for one database. It is a last-writer-wins register,
    ordered by (``change``, ``store``), so nodes converge without a coordinator."""

    change: int = 0
    store: str = ""
    sleep_after: int = -1
    """The idle time before the database hibernates (µs). 0 means never, and -1 that the settings
    apply."""
    replicas: int = 0
    """The wanted number of members. 0 means the number that the database had at its creation."""


NO_PREFERENCE: Final = Preference()


class Bookmark(NamedTuple):
    """A name for a position. Each name is a last-writer-wins register, ordered by ``change`` and
    then by the position. A deleted bookmark has ``generation`` 0."""

    name: str
    change: int
    generation: int
    entry: int
    """The position's index."""


def join_bookmarks(left: tuple[Bookmark, ...], right: tuple[Bookmark, ...]) -> tuple[Bookmark, ...]:
    """Merge two lists of bookmarks, keeping the latest version of each name. A record has to fit
    into a message, so the result has at most twice ``limits.BOOKMARKS`` entries. The oldest
    deletions are forgotten first, and only then the oldest bookmarks."""
    if left == right:
        return left
    latest = {bookmark.name: bookmark for bookmark in sorted((*left, *right))}.values()
    kept = sorted(
        latest, key=lambda bookmark: (bookmark.generation > 0, bookmark.change, bookmark.name)
    )
    return tuple(sorted(kept[-2 * limits.BOOKMARKS :]))


@frozen
class Member:
    """A replica's entry in the record: its Raft address, and the join stamp in its node id
    (P54)."""

    peer: Peer
    host: str
    raft: int
    join: int = 0
    store: str = ""
    """The store that may bootstrap the generation as this member (P12)."""

    @property
    def address(self) -> str:
        return f"[{self.host}]:{self.raft}" if ":" in self.host else f"{self.host}:{self.raft}"

    def node_id(self, incarnation: str, generation: int = 1) -> str:
        return node_id(self.peer, incarnation, generation, self.join)


@frozen
class Creation:
    """The immutable facts of an incarnation. ``attempt`` is the attempt that began the creation,
    even if a later attempt takes it over (P11)."""

    incarnation: str
    app: str
    name: str
    replication_factor: int
    members: tuple[Member, ...]
    attempt: Attempt
    origin: Origin = EMPTY
    """The contents of the database's first generation."""
    expires: int = 0
    """When a temporary fork is dropped, in Unix seconds. 0 means never."""
    evicted: bool = False
    """If true, the bucket has the origin, and no member fetches it before the first use."""

    @property
    def internal(self) -> str:
        return DatabaseName.internal_of(self.app, self.name)

    @property
    def label(self) -> str:
        """``APP/NAME``, which is how users name the database."""
        return f"{self.app}/{self.name}"

    @property
    def dot(self) -> Dot:
        return dot_of(self.incarnation)


class Receipt(NamedTuple):
    """The result of a restore or recovery with this idempotency ``key``: ``generation`` began with
    the contents at ``restored``, and the one before it ended at ``undo``."""

    key: str
    generation: int
    restored: Position
    undo: Position


@frozen
class Record:
    """The directory's entry for one incarnation. ``members`` is versioned by ``stamp`` (P22)."""

    creation: Creation
    version: Version
    phase: Phase
    members: tuple[Member, ...]
    stamp: Stamp
    seal: Seal | None = None
    preference: Preference = NO_PREFERENCE
    token_generation: int = 0
    """Each revocation raises this number. A token that names a lower number is revoked (P24)."""
    token_reserved: int = 0
    """The highest token generation that a revocation has reserved. It revokes nothing."""
    generation: Generation = FIRST_GENERATION
    """The current Raft group. It changes only with ``version.generation``."""
    bookmarks: tuple[Bookmark, ...] = ()
    fenced: bool = False
    """If true, the current Raft group has ended, and no member that knows this starts it again
    (H5)."""
    receipts: tuple[Receipt, ...] = ()
    """The receipts of the last restores and recoveries, oldest first."""
    max_size: Annotated[int, Since(3)] = 0
    """The database's own size limit in bytes, or 0 if only the setting applies. It changes only
    together with ``preference``, and is merged with it."""

    @property
    def incarnation(self) -> str:
        return self.creation.incarnation

    @property
    def bookmarked(self) -> dict[str, Position]:
        """The positions that retention has to keep, by their names."""
        return {
            bookmark.name: Position(*bookmark[2:])
            for bookmark in self.bookmarks
            if bookmark.generation
        }

    def member(self, peer: Peer) -> Member | None:
        return next((member for member in self.members if member.peer == peer), None)

    def node_id(self, member: Member) -> str:
        return member.node_id(self.incarnation, self.generation.number)

    def receipt(self, key: str) -> Receipt | None:
        return next((receipt for receipt in self.receipts if receipt.key == key), None)

    def counts(self, peer: Peer) -> bool:
        """Return whether the peer counts for quorums. A candidate, with no Raft port yet, does not
        (R44)."""
        member = self.member(peer)
        return member is not None and member.raft != 0

    def only(self, peer: Peer) -> bool:
        """Return whether this peer is the only joined member. There may be a candidate beside
        it."""
        return [member.peer for member in self.joined] == [peer]

    @property
    def joined(self) -> tuple[Member, ...]:
        """The members that count for quorums."""
        return tuple([member for member in self.members if member.raft])

    @property
    def wanted(self) -> int:
        """How many members the database should have."""
        return self.preference.replicas or len(self.creation.members)

    @property
    def membership(self) -> Membership:
        """The only part of the record that determines whether a member is missing or has moved."""
        return self.wanted, tuple(
            [(member.peer, member.host, member.raft) for member in self.members]
        )

    @property
    def quorum(self) -> int:
        """A majority of the joined members."""
        return len(self.joined) // 2 + 1

    @property
    def peers(self) -> tuple[Peer, ...]:
        return tuple(member.peer for member in self.members)

    def at(self, version: Version, phase: Phase, seal: Seal | None = None) -> Record:
        """Return the record in another phase, under a later version. Any earlier seal is
        removed."""
        assert version > self.version, (version, self.version)
        return evolve(self, version=version, phase=phase, seal=seal)

    def with_tokens(self, generation: int, reserved: int) -> Record:
        """Return the record with at least this token generation, and at least this reserved one
        (P24)."""
        if generation <= self.token_generation and reserved <= self.token_reserved:
            return self
        return evolve(
            self,
            token_generation=max(generation, self.token_generation),
            token_reserved=max(reserved, self.token_reserved),
        )

    def of(self, members: tuple[Member, ...]) -> Record:
        """Return the record with other members and a new stamp, in the same version. The caller
        must hold the promise of the version's epoch."""
        generation, epoch, _, _ = self.version
        again = self.stamp[:2] == (generation, epoch)
        stamp = Stamp(generation, epoch, self.stamp.sequence + 1 if again else 0)
        return evolve(self, members=members, stamp=stamp)


def enough(peers: Iterable[Peer], record: Record) -> bool:
    """Return whether these peers are a quorum of the database."""
    return sum([record.counts(peer) for peer in peers]) >= record.quorum


def initial_record(creation: Creation) -> Record:
    """Return the first record of a database. The writer of epoch 1 is the creation itself, so every
    node that finishes the creation writes exactly this record (P5). Only an empty database begins
    awake."""
    return Record(
        creation,
        Version(1, 1, 0, creation.dot.store),
        "active" if creation.origin == EMPTY else "hibernating",
        creation.members,
        Stamp(1, 0, 0),
        generation=Generation(origin=creation.origin, evicted=creation.evicted),
    )


def quarantined(record: Record) -> Record:
    """Return the record of a database that has lost its name to another one (P15). The record has
    no seal."""
    return evolve(record, phase="quarantined", seal=None)


def by_creation(record: Record) -> tuple[Attempt, str]:
    """Return the sort key that chooses between two databases of one name. It uses only immutable
    facts (P15). A database that was created after the other one was dropped has the higher attempt
    (P10)."""
    return record.creation.attempt, record.incarnation


def join(left: Record, right: Record) -> Record:
    """Merge two views of one incarnation. The result has the facts of the later version, the
    members of the later stamp, the later preference and bookmarks, and the higher token generation
    (P24). A quarantine ends only in a later generation, whatever else is written (P15)."""
    assert left.incarnation == right.incarnation
    if left.version == right.version and (left.phase, left.seal) != (right.phase, right.seal):
        # Only a rolled-back store writes a version twice. All nodes must choose alike (P62).
        left, right = sorted((left, right), key=lambda record: (record.phase, record.seal or ()))
    later = left if left.version >= right.version else right
    if left.version.generation == right.version.generation and "quarantined" in (
        left.phase,
        right.phase,
    ):
        later = quarantined(later)
    other = right if left.version >= right.version else left
    if other.fenced and not later.fenced and other.version.generation == later.version.generation:
        later = evolve(later, fenced=True)
    later = later.with_tokens(other.token_generation, other.token_reserved)
    if left.bookmarks != right.bookmarks:
        later = evolve(later, bookmarks=join_bookmarks(left.bookmarks, right.bookmarks))
    stamped = left if left.stamp >= right.stamp else right
    preference, size = max((left.preference, left.max_size), (right.preference, right.max_size))
    if (later.stamp, later.preference, later.max_size) == (stamped.stamp, preference, size):
        return later
    return evolve(
        later, members=stamped.members, stamp=stamped.stamp, preference=preference, max_size=size
    )


@frozen
class ApiKey:
    """An API key, known by the SHA-256 of its text, which no node has. Only ``revoked`` changes,
    and only once (P23). Raises ValueError for invalid values."""

    id: str
    """The hex digits by which people name the key."""
    sha256: bytes
    app: str
    scope: Scope
    expires: int
    """When the key expires, in Unix seconds. 0 means never. Only gateways check this field."""
    name: str
    store: str
    """The store of the node that created the key."""
    revoked: bool = False
    databases: str = "*"
    """The name of the database that the key opens, in which ``*`` stands for any characters
    (R24)."""
    row_limit: Annotated[int, Since(3)] = 0
    """The most rows that one transaction may change, or 0 for no limit. Only gateways check it."""

    def __attrs_post_init__(self) -> None:
        if not _KEY_ID.fullmatch(self.id):
            raise ValueError(f"{self.id[:64]!r} is not the id of a key: 8 lower-case hex digits")
        if len(self.sha256) != 32:
            raise ValueError(f"{len(self.sha256)} bytes are no SHA-256")
        if self.expires < 0:
            raise ValueError("a key expires at a time after 1970, or never (0)")
        if len(self.name) > limits.KEY_NAME or not self.name.isprintable():
            raise ValueError(f"a key's name has at most {limits.KEY_NAME} printable characters")
        if self.scope != "operator":
            DatabaseName.internal_of(self.app, "any")
        elif self.app or self.databases != "*":
            raise ValueError("an operator key has no application, and no pattern of databases")
        check_pattern(self.databases)
        # With a higher scope, a key could restore or drop the whole database instead.
        if self.row_limit < 0 or (self.row_limit and self.scope != "write"):
            raise ValueError("a row limit is a positive number, and needs the scope write")

    @property
    def digest(self) -> str:
        """The SHA-256 in hex. A key is looked up by this digest and not by its id, so two keys with
        the same id are still two keys."""
        return self.sha256.hex()


def join_keys(left: ApiKey, right: ApiKey) -> ApiKey:
    """Merge two views of one key. The result is revoked if either view is (P23). Should the other
    fields differ, every node chooses the same view."""
    assert left.sha256 == right.sha256
    facts = attrgetter("store", "id", "app", "scope", "expires", "name", "databases", "row_limit")
    chosen = max(left, right, key=facts)
    return evolve(chosen, revoked=left.revoked or right.revoked)


LimitKind = Literal["size", "databases", "rate", "backup-waived"]
"""The kinds of limits. ``backup-waived`` is not a limit, but an operator's choice for the whole
cluster, which is stored in the same way."""
UNSET: Final = -1


@frozen
class AppLimit:
    """One limit of an application (R69), in bytes, databases, or requests a second. A ``value`` of
    0 means unlimited, and ``UNSET`` means that the settings apply. A limit is versioned like a
    :class:`Preference`."""

    app: str
    kind: LimitKind
    change: int
    store: str
    value: int

    @property
    def key(self) -> str:
        return f"{self.app}/{self.kind}"


def join_limits(left: AppLimit, right: AppLimit) -> AppLimit:
    """Return the later of two versions of a limit. The value breaks a tie, which only a rolled-back
    store can cause."""
    return max(left, right, key=lambda setting: (setting.change, setting.store, setting.value))
