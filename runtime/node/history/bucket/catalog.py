"""The catalog: what a new cluster needs beside the histories. Names, settings, keys and limits.

Catalogs merge like the directory (:mod:`protocol.wire.records`), in any order. So a part of one is
a catalog too: a node sends only what has changed, and a reader joins all that it finds. A wake
or a sleep changes nothing here.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Annotated, TypeVar

import msgspec
from attrs import evolve

from protocol.cluster import directory
from protocol.state.node import NodeState
from protocol.wire.records import (
    ApiKey,
    AppLimit,
    Attempt,
    Bookmark,
    Position,
    Preference,
    Record,
    join,
    join_bookmarks,
    join_keys,
    join_limits,
)
from protocol.wire.versions import Since
from runtime.common.trust.credentials import Credentials

T = TypeVar("T")


class Database(msgspec.Struct, frozen=True):
    """The catalog's entry for one incarnation of a database."""

    app: str
    name: str
    attempt: Attempt
    """Of two databases with one name, the higher attempt has it (P15)."""
    expires: int
    start: Position
    """Where its newest generation begins, unless that is evicted and so has nothing new. A history
    that ends earlier may lack a restore."""
    preference: Preference
    bookmarks: tuple[Bookmark, ...]
    record: Record
    """The database's record, as of its last change of members or tokens. A recovery needs it if no
    node has a record."""
    max_size: Annotated[int, Since(3)] = 0
    """It belongs to ``preference``, as in a record."""

    @classmethod
    def of(cls, record: Record) -> Database:
        creation = record.creation
        generation = record.generation
        return cls(
            creation.app,
            creation.name,
            creation.attempt,
            creation.expires,
            Position(0, 0) if generation.evicted else Position(generation.number, generation.index),
            record.preference,
            record.bookmarks,
            record,
            record.max_size,
        )

    @property
    def latest(self) -> Record:
        return evolve(
            self.record,
            preference=self.preference,
            max_size=self.max_size,
            bookmarks=self.bookmarks,
        )

    def join(self, other: Database) -> Database:
        record = join(self.record, other.record)
        return msgspec.structs.replace(
            self,
            start=max(self.start, other.start),
            preference=max(self.preference, other.preference),
            max_size=max(self, other, key=lambda entry: entry.preference).max_size,
            bookmarks=join_bookmarks(self.bookmarks, other.bookmarks),
            record=self.record if _lasting(record) == _lasting(self.record) else record,
        )


def _lasting(record: Record) -> object:
    return record.stamp, record.token_generation, record.phase == "quarantined"


class Profile(msgspec.Struct, frozen=True):
    """What makes a restored cluster the same one to its clients, beside its directory."""

    credentials: Credentials
    settings: tuple[str, ...]
    """The settings that a joining node would inherit, in the form that ``--set`` takes."""
    since: float
    """When the node with these settings started, in Unix seconds. The latest start counts."""

    def join(self, other: Profile) -> Profile:
        newer = other.since > self.since and other.settings != self.settings
        credentials = self.credentials.join(other.credentials)
        return msgspec.structs.replace(other if newer else self, credentials=credentials)


class Catalog(msgspec.Struct):
    databases: dict[str, Database] = {}
    """By incarnation."""
    dropped: dict[str, float] = {}
    """Incarnation → when it was dropped, in Unix seconds. Nothing else of it is kept here."""
    keys: dict[str, ApiKey] = {}
    """The API keys, by their SHA-256 in hex. The text of a key is never stored."""
    limits: dict[str, AppLimit] = {}
    """By ``app/kind``."""
    compacted: dict[str, int] = {}
    """Node → the highest number of its journal objects that a compaction has deleted."""
    profiles: dict[str, Profile] = {}
    """The profiles, by the cluster id in the CA's name. A cluster has one CA, so there is one
    profile."""
    counts: Annotated[dict[str, int], Since(3)] = {}
    """Store id → the highest count of its journal objects
    (:mod:`runtime.node.history.bucket.witness`)."""

    def __bool__(self) -> bool:
        return any(msgspec.structs.astuple(self))

    def copy(self) -> Catalog:
        return Catalog(*map(dict, msgspec.structs.astuple(self)))

    def merge(self, other: Catalog) -> Catalog:
        """Join ``other`` into this catalog. Returns what that has changed."""
        dropped = _merge(self.dropped, other.dropped, min)
        for incarnation in dropped:
            self.databases.pop(incarnation, None)
        living = {
            key: database for key, database in other.databases.items() if key not in self.dropped
        }
        return Catalog(
            _merge(self.databases, living, Database.join),
            dropped,
            _merge(self.keys, other.keys, join_keys),
            _merge(self.limits, other.limits, join_limits),
            _merge(self.compacted, other.compacted, max),
            _merge(self.profiles, other.profiles, Profile.join),
            _merge(self.counts, other.counts, max),
        )

    def named(self) -> dict[str, Database]:
        """By incarnation, the databases that have their name: one for each (P15)."""
        ordered = sorted(self.databases.items(), key=lambda item: (item[1].attempt, item[0]))
        return dict(
            {(database.app, database.name): (key, database) for key, database in ordered}.values()
        )


def _merge(ours: dict[str, T], theirs: dict[str, T], join: Callable[[T, T], T]) -> dict[str, T]:
    joined = {
        key: join(ours[key], value) if key in ours else value for key, value in theirs.items()
    }
    changed = {key: value for key, value in joined.items() if ours.get(key) != value}
    ours.update(changed)
    return changed


class Changes:
    """Finds what a node's directory has and the bucket lacks. ``known``: the bucket's catalog."""

    def __init__(self, state: NodeState, known: Catalog) -> None:
        self._state = state
        self.known = known
        self.profile: Callable[[], Profile] | None = None
        self.dropped_here: Collection[str] = ()
        """The dropped databases of which this node keeps the history."""
        self._records: dict[str, Record] = {}
        self._digest: tuple[dict[int, int], dict[int, int]] | None = None
        self._lost = Catalog()

    def learn(self, stored: Catalog) -> None:
        """Note that the bucket also has ``stored``. The directory is compared again, because
        ``stored`` may name a database that was dropped before this node started."""
        if self.known.merge(stored):
            self._digest = None

    def compare(self, stored: Catalog) -> None:
        """Take ``stored`` as all that the bucket has. Whatever it lacks is sent, even if it was
        sent before."""
        self._lost = stored.copy().merge(self.known)
        # Claim no compaction, because a wrong claim would hide a missing object of the journal.
        self._lost.compacted = {}
        self.known.merge(stored)
        self._digest = None

    def take(self, now: float) -> Catalog:
        """What has changed since the last call. ``now``: Unix seconds."""
        changed = self._of_directory(now)
        # A database that was dropped before any catalog named it may have segments in the bucket,
        # and only this entry makes them expire.
        unlisted = {
            key: now
            for key in self.dropped_here
            if key not in self.known.dropped and directory.dropped(self._state, key)
        }
        if unlisted and not self._state.syncing:
            changed.merge(self.known.merge(Catalog(dropped=unlisted)))
        if self.profile is not None:
            profile = self.profile()
            own = Catalog(profiles={profile.credentials.ca_cluster: profile})
            changed.merge(self.known.merge(own))
        return changed

    def _of_directory(self, now: float) -> Catalog:
        state = self._state
        # A node that syncs may still have databases that were dropped long ago (P61).
        if state.syncing or self._digest == (state.leaves, state.key_leaves):
            return Catalog()
        self._digest = dict(state.leaves), dict(state.key_leaves)
        databases = {
            key: Database.of(record)
            for key, record in state.records.items()
            if self._records.get(key) is not record
        }
        self._records = dict(state.records)
        absent = self.known.databases.keys() - state.records.keys()
        dropped = {key: now for key in absent if directory.dropped(state, key)}
        changes = self.known.merge(Catalog(databases, dropped, state.keys, state.quotas))
        lost, self._lost = self._lost, Catalog()
        for key in lost.databases.keys() & self.known.dropped.keys():
            # Do not send a dropped database again, because it may have been erased since.
            del lost.databases[key]
        changes.merge(lost)
        return changes
