"""What a node must remember over a restart, one class for each kind of row.

The rows are durable: a row is written before any message is sent that relies on it. The keys
are ``identity``, ``name/<internal>``, ``promise/<incarnation>``, ``instance/<incarnation>``,
``record/<incarnation>`` (a :class:`protocol.wire.records.Record`), ``key/<sha256>`` (a
:class:`protocol.wire.records.ApiKey`), ``limit/<app>/<kind>``, ``seen/<store id>``,
``known/<peer>``, ``retired/<peer>``, ``forgotten/<incarnation>``, ``uploaded/<incarnation>``,
``joining/<incarnation>``, ``accepted/<incarnation>``, ``rolledback/<incarnation>``,
``unstarted/<incarnation>``, ``withdrawn/<incarnation>`` and ``version`` (a
:class:`protocol.wire.versions.ClusterVersion`).
"""

from __future__ import annotations

from typing import NamedTuple

from attrs import frozen

from protocol.wire.records import Attempt, Creation, Member, Position, Record


class ProcessMark(NamedTuple):
    """The number of steps in which a store has promised anything, up to the end of one process."""

    process: str
    promised: int


@frozen
class Identity:
    """The row that says whose store this is, and how far the store has advanced. Peers detect a
    rollback by these values (P62)."""

    peer: str
    store: str
    created: int
    """How many creations this store has begun. No pair of store id and number is ever used twice
    (P14)."""
    life: int
    """The number of this store among those that its peer has had, beginning with 1."""
    process: str
    """The last process on this store. ``promised`` is as in its :class:`ProcessMark`."""
    promised: int
    trail: tuple[ProcessMark, ...]
    """The processes before the last one, oldest first."""
    whole: bool
    """Whether the store has all that its peer ever promised. That is so from the cluster's
    bootstrap, or from the store's first sync (P61)."""
    decommissioning: bool
    """Whether an operator is decommissioning the node (R68)."""


@frozen
class NamePromise:
    """This node has responded that it knows no such name, and promised it to this attempt (P10)."""

    internal: str
    attempt: Attempt
    creation: Creation | None = None
    stored: Attempt | None = None
    """The attempt under which ``creation`` was last stored. It is higher than the creation's own
    attempt once the creation has been resumed (P11)."""


@frozen
class EpochPromise:
    """The highest epoch that this member has promised. An empty ``holder`` means that the epoch is
    fenced (P1, P3)."""

    incarnation: str
    epoch: int
    holder: str


@frozen
class ReplicaDirectory:
    """This node's own replica, with the name of its directory."""

    incarnation: str
    internal: str


@frozen
class Joining:
    """This replica began empty under this join stamp, and has not caught up. Its log may be blank,
    so a start must join the others, or wait for them (P53, P54)."""

    incarnation: str
    join: int


@frozen
class Unstarted:
    """This replica may bootstrap this generation, whose first Raft configuration is ``voters``. The
    row is erased before its rqlited first starts, so it bootstraps only once (P12)."""

    incarnation: str
    generation: int
    voters: tuple[Member, ...]


@frozen
class PreparedDrop:
    """This replica has stopped for a drop in this epoch. It does not start again, unless a record
    of a later epoch shows that the drop was aborted (R8)."""

    incarnation: str
    epoch: int


@frozen
class Accepted:
    """This member has accepted ``successor`` in this epoch, as the first record of the next
    generation. The row is kept until the record has a later generation (H4)."""

    incarnation: str
    epoch: int
    successor: Record


@frozen
class Known:
    """A node that counts for majorities until it is retired (P64). ``joined`` means that its store
    was whole once, so that it may have voted (P61). The other fields are the newest known state of
    its store (P62)."""

    peer: str
    joined: bool = False
    store: str = ""
    life: int = 0
    process: str = ""
    promised: int = 0


@frozen
class UploadReceipt:
    """What ``bucket`` is known to have of a replica. It has all writes up to ``through``, and if
    ``complete`` is true, every write of the replica's log. ``complete`` is withdrawn before rqlited
    starts."""

    incarnation: str
    bucket: str
    through: Position
    complete: bool


@frozen
class Retired:
    """A node that an operator retired. It never counts again, and its messages are ignored
    (P64)."""

    peer: str


@frozen
class Forgotten:
    """The store was lost, so this node no longer knows what it promised for this
    incarnation. It promises nothing for it until every other member has reported its own promises
    (P62)."""

    incarnation: str


@frozen
class RolledBack:
    """Only 0.3.0 wrote this row, while it repaired a replica after the rollback of a data
    directory. That replica must not vote, so a node that finds the row stops (P71)."""

    incarnation: str
    generation: int = 0
    suspects: tuple[Member, ...] = ()
    keep: bool = False


@frozen
class Seen:
    """The creations of one store that this node has seen (P20): all up to ``upto``, and further
    runs. ``beyond`` lists the first and last number of each run, so it grows only with aborted
    creations."""

    store: str
    upto: int
    beyond: tuple[int, ...] = ()
