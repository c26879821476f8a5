"""What a node must remember over a restart, one class for each kind of row.

The rows are durable (F24): a row is written before any message is sent that relies on it. The keys
are ``identity``, ``name/<internal>``, ``promise/<incarnation>``, ``instance/<incarnation>``,
``record/<incarnation>`` (a :class:`protocol.wire.records.Record`), ``key/<sha256>`` (a
:class:`protocol.wire.records.ApiKey`), ``limit/<app>/<kind>``, ``seen/<store id>``,
``known/<peer>``, ``retired/<peer>``, ``forgotten/<incarnation>``, ``moved/<incarnation>``,
``joining/<incarnation>``, ``outcome/<incarnation>`` and ``withdrawn/<incarnation>``.
"""

from __future__ import annotations

from typing import NamedTuple

from attrs import frozen

from protocol.wire.records import Attempt, Creation


class ProcessMark(NamedTuple):
    """How far a store came under one process. ``promised`` counts the steps in which the store
    promised anything."""

    process: str
    promised: int


@frozen
class Identity:
    """Whose store this is, and how far it has come. Other nodes compare this with what they
    remember, and notice a store that was rolled back (P62)."""

    peer: str
    store: str
    created: int
    """How many births this store has made. Neither the store's id nor a birth's number ever repeats
    (P14, F32)."""
    life: int
    """This is the n-th store of its peer."""
    process: str
    """The last process on this store. ``promised`` is how far it came."""
    promised: int
    trail: tuple[ProcessMark, ...]
    """The processes before it, oldest first."""
    whole: bool
    """The store holds all that its peer ever promised. This is true from the founding of the
    cluster, or from the end of the first listening (P61)."""
    decommissioning: bool
    """An operator takes the node out of service (R68)."""


@frozen
class NamePromise:
    """The name is promised to this attempt: this node answered its coordinator that it knows no
    such name (P10)."""

    internal: str
    attempt: Attempt
    creation: Creation | None = None
    """The birth that is stored for the name."""
    stored: Attempt | None = None
    """The attempt under which that birth was last stored. It is not the birth's own if another
    coordinator carried the birth on (P11)."""


@frozen
class EpochPromise:
    """The highest epoch that is promised, and to which peer. An empty ``holder`` means that the
    epoch is spent: it belongs to nobody (P1, P3)."""

    incarnation: str
    epoch: int
    holder: str


@frozen
class ReplicaPorts:
    """This node's own replica: its directory, and the ports of its last start."""

    incarnation: str
    internal: str
    http: int
    raft: int


@frozen
class Moved:
    """This node's replica starts on another Raft port than the one that its group may know. Until a
    strong read has passed there, every start joins again, under the same node id and a promised
    epoch (P42, P53). ``raft`` is the port where the group knew it before."""

    incarnation: str
    raft: int


@frozen
class Joining:
    """This node's copy was begun from nothing under this join stamp, and is not complete yet. Its
    log may be blank, so a start on it must join the others, or wait for them (P53, P54, F306)."""

    incarnation: str
    join: int


@frozen
class Outcome:
    """What becomes of a birth, as the holder of this epoch decided: it is finished, or else
    dropped. Among several outcomes, the one with the highest epoch is valid. The row is kept until
    the record says that the birth is finished, or until the birth is gone (P12)."""

    incarnation: str
    epoch: int
    finished: bool


@frozen
class PreparedDrop:
    """An operator drops this database, and this node's rqlited of it has ended for that, in this
    epoch. It starts no more, unless the record is written in a later epoch: then the drop came to
    nothing (R8)."""

    incarnation: str
    epoch: int


@frozen
class Known:
    """A node that this one has heard, or of which it has learned. Majorities count it until an
    operator retires it (P64). ``joined``: its store was whole once, so it may have taken part in
    decisions (P61). The other fields are the newest that it reported about its store (P62)."""

    peer: str
    joined: bool = False
    store: str = ""
    life: int = 0
    process: str = ""
    promised: int = 0


@frozen
class Retired:
    """A node that an operator retired. It never counts and is never heard again (P64)."""

    peer: str


@frozen
class Forgotten:
    """The store was rolled back or lost, so this node no longer knows what it promised for this
    incarnation. It promises nothing for it until every other member has reported its own promises
    (P62)."""

    incarnation: str


@frozen
class Seen:
    """One store id's part of the causal context: which of its births this node has seen (P20).
    These are all births up to ``upto``, and further runs of births after gaps. ``beyond`` names the
    first and the last birth of each such run, in turn. Its length depends only on how many births
    came to nothing."""

    store: str
    upto: int
    beyond: tuple[int, ...] = ()
