"""Indexes of the directory, by name and by members, so that nothing has to walk all databases.

They are derived from the records, kept up to date as those change, and never stored. Most databases
have the same few sets of members, so the status and the repairs examine each set of members only
once."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from attrs import Factory, define

from protocol.ids import Peer
from protocol.wire.records import Phase, Record

_AFTER_ALL: Final = "\U0010ffff"
"""The highest Unicode character. A prefix with this appended sorts after all names that begin with
that prefix."""


@define
class SortedSet:
    """A set of strings that is kept sorted, so that a page of them can be found by binary
    search."""

    _items: list[str] = Factory(list[str])

    def __len__(self) -> int:
        return len(self._items)

    def __iter__(self) -> Iterator[str]:
        return iter(self._items)

    def __contains__(self, item: str) -> bool:
        at = bisect_left(self._items, item)
        return self._items[at : at + 1] == [item]

    def add(self, item: str) -> None:
        at = bisect_left(self._items, item)
        if self._items[at : at + 1] != [item]:
            self._items.insert(at, item)

    def discard(self, item: str) -> None:
        at = bisect_left(self._items, item)
        if self._items[at : at + 1] == [item]:
            del self._items[at]

    def page(self, prefix: str, after: str, limit: int) -> tuple[list[str], bool]:
        """Return the first ``limit`` items that begin with ``prefix`` and are greater than
        ``after``, and whether there are more."""
        first, end = self._span(prefix, after)
        return self._items[first : min(end, first + limit)], first + limit < end

    def count(self, prefix: str, after: str) -> int:
        """Return how many items begin with ``prefix`` and are greater than ``after``."""
        first, end = self._span(prefix, after)
        return max(0, end - first)

    def _span(self, prefix: str, after: str) -> tuple[int, int]:
        first = max(bisect_left(self._items, prefix), bisect_right(self._items, after))
        return first, bisect_left(self._items, prefix + _AFTER_ALL)


class _Key(NamedTuple):
    phase: Phase
    wanted: int
    members: tuple[tuple[Peer, str, int], ...]
    """Each member with its host and its Raft port. The port is 0 until the member has joined."""


@define
class Group:
    """Databases with the same phase, the same wanted number of replicas, and the same members at
    the same addresses. Only their names and versions differ. A group is never empty."""

    key: _Key
    records: dict[str, Record] = Factory(dict[str, Record])
    """The records of the group, by incarnation."""

    @property
    def example(self) -> Record:
        """Any one record of the group. What is true of its phase and members is true of all."""
        return next(iter(self.records.values()))


@define
class Catalog:
    names: SortedSet = Factory(SortedSet)
    """The ``app/name`` of every database. A name is listed once, even if a conflict has given it
    several databases (P15)."""
    per_app: Counter[str] = Factory(Counter[str])
    """For each application, the number of its database names."""
    per_node: Counter[Peer] = Factory(Counter[Peer])
    """For each node, the number of databases whose records list it, as a member or as a candidate
    that has not joined yet."""
    _groups: dict[_Key, Group] = Factory(dict[_Key, Group])
    _group_of: dict[str, Group] = Factory(dict[str, Group])

    def groups(self, *phases: Phase) -> list[Group]:
        """Return all groups, or only those in one of these phases."""
        return [group for key, group in self._groups.items() if not phases or key.phase in phases]

    def put(self, record: Record) -> None:
        """Add a record, or replace its earlier version."""
        creation = record.creation
        _, members = record.membership
        key = _Key(record.phase, record.wanted, members)
        before = self._group_of.get(creation.incarnation)
        if before is None and (name := f"{creation.app}/{creation.name}") not in self.names:
            self.names.add(name)
            self.per_app[creation.app] += 1
        if before is not None and before.key != key:
            self._leave(creation.incarnation)
        if before is None or before.key != key:
            self.per_node.update([peer for peer, _, _ in members])
        if key not in self._groups:
            self._groups[key] = Group(key)
        group = self._group_of[creation.incarnation] = self._groups[key]
        group.records[creation.incarnation] = record

    def remove(self, record: Record, *, last_of_name: bool) -> None:
        creation = record.creation
        self._leave(creation.incarnation)
        if last_of_name:
            self.names.discard(f"{creation.app}/{creation.name}")
            self.per_app[creation.app] -= 1
            if not self.per_app[creation.app]:
                del self.per_app[creation.app]

    def _leave(self, incarnation: str) -> None:
        group = self._group_of.pop(incarnation)
        self.per_node.subtract(group.records.pop(incarnation).peers)
        if not group.records:
            del self._groups[group.key]


def size_of(groups: Iterable[Group]) -> int:
    """Return how many databases these groups have."""
    return sum(len(group.records) for group in groups)
