"""The database and the cluster of the rule tests, as the values that nodes store.

The cluster has the nodes p1 to p5. The node p3, for example, runs on the host hp3, and its store has
the id s3. The database is ``myapp/users``, and its members are p1, p2 and p3.
"""

from __future__ import annotations

from typing import Any

from attrs import evolve

from protocol.wire import rows
from protocol.wire.records import Attempt, Creation, Member, Record, Stamp, Version

NODES = ("p1", "p2", "p3", "p4", "p5")
MEMBERS = ("p1", "p2", "p3")
RAFT_PORT = 7001
DATABASE = "s2-1-00"
"""The incarnation of the database, which is the id by which messages and inputs refer to it."""
EPOCH = 5
"""The epoch of the database's record, unless a test gives another one."""


def store_id(name: str) -> str:
    """Return the id of this node's store."""
    return name.replace("p", "s")


def member(name: str, **fields: Any) -> Member:
    """Return this node's entry in a record."""
    return evolve(Member(name, f"h{name}", RAFT_PORT), **fields)


def record(
    *,
    phase: str = "hibernating",
    epoch: int = EPOCH,
    members: tuple[str, ...] = MEMBERS,
    candidates: tuple[str, ...] = (),
    replicas: int = 3,
    incarnation: str = DATABASE,
    app: str = "myapp",
    name: str = "users",
    **fields: Any,
) -> Record:
    """Return a record of the database. ``candidates`` are listed in it, but have not joined the
    Raft group yet. ``replicas`` is the number of members that the database was created with."""
    first_members = tuple(member(peer) for peer in MEMBERS)
    creation = Creation(incarnation, app, name, replicas, first_members, Attempt(2, "p2"))
    listed = [member(peer) for peer in members] + [member(peer, raft=0) for peer in candidates]
    version = Version(1, epoch, 0, "s2")
    return evolve(Record(creation, version, phase, tuple(listed), Stamp(1, 3, 1)), **fields)


def record_from_p1(**fields: Any) -> Record:
    """Return a record that p1 has written. The sample record names p2 as its writer, so p2 would
    take a newer one for proof that its own store was rolled back."""
    sample = record(**fields)
    return evolve(sample, version=sample.version._replace(writer=store_id("p1")))


def member_rows(stored: Record) -> tuple[Any, ...]:
    """Return the rows of a member that has this record, and has promised its epoch to p2."""
    return (
        stored,
        rows.EpochPromise(stored.incarnation, stored.version.epoch, "p2"),
        rows.ReplicaDirectory(stored.incarnation, stored.creation.internal),
    )


def identity_row(name: str, **fields: Any) -> rows.Identity:
    """Return the row that identifies the store of a node that has run in the cluster before."""
    row = rows.Identity(name, store_id(name), 4, 1, "before", 7, (), True, decommissioning=False)
    return evolve(row, **fields)


def known_row(name: str, **fields: Any) -> rows.Known:
    """Return the row in which a node remembers this peer."""
    return evolve(rows.Known(name, True, store_id(name), 1, "first", 3), **fields)
