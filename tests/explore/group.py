"""A minimal, immutable model of one generation's Raft group, small enough to enumerate.

As in rqlite, a running member serves strong reads while a majority of the voters runs. A write
appends one entry on every running member. A starting member catches up when it becomes ready. The
running voter with the lowest number leads.
"""

from __future__ import annotations

from typing import Final

from attrs import evolve, frozen

NOTHING: Final = -1
"""There is no data, or the database file lacks something that is only in its WAL."""
AWAKE: Final = -2


def _put[T](values: tuple[T, ...], at: int, value: T) -> tuple[T, ...]:
    return (*values[:at], value, *values[at + 1 :])


@frozen
class Group:
    """The group's state. Each tuple has one value for each node."""

    incarnation: str
    runs: tuple[int, ...]
    """The run of its process, or 0."""
    ids: tuple[str, ...]
    """The Raft node id of each node that has data."""
    voters: frozenset[int] = frozenset()
    applied: tuple[int, ...] = ()
    """The last entry of the log that its data has."""
    folded: tuple[int, ...] = ()
    """The last entry that is checkpointed into its database file."""
    rested: tuple[int, ...] = ()
    """``folded`` at its last clean exit, NOTHING after another exit, AWAKE since its start."""
    log: int = 0
    generation: int = 1

    @classmethod
    def of(cls, incarnation: str, nodes: int, generation: int) -> Group:
        nothing = (NOTHING,) * nodes
        return cls(
            incarnation,
            (0,) * nodes,
            ("",) * nodes,
            frozenset(),
            nothing,
            nothing,
            nothing,
            generation=generation,
        )

    @property
    def quorum(self) -> bool:
        return 2 * sum(bool(self.runs[voter]) for voter in self.voters) > len(self.voters)

    def leads(self, node: int) -> bool:
        return self.quorum and node == min(voter for voter in self.voters if self.runs[voter])

    def names(self) -> tuple[str, ...]:
        return tuple(sorted(self.ids[voter] for voter in self.voters))

    def bootstrap(self, node: int, ids: dict[int, str]) -> Group:
        """Write the node's directory, unless it has one. ``ids`` has the node ids of the first
        voters, by node."""
        first = not any(self.ids)
        return evolve(
            self,
            ids=tuple(ids.get(at, "") for at in range(len(self.ids))) if first else self.ids,
            voters=frozenset(ids) if first else self.voters,
            applied=_put(self.applied, node, max(self.applied[node], 0)),
        )

    def start(self, node: int, run: int, node_id: str) -> Group:
        return evolve(
            self,
            runs=_put(self.runs, node, run),
            ids=_put(self.ids, node, node_id),
            folded=_put(self.folded, node, NOTHING),
            rested=_put(self.rested, node, AWAKE),
        )

    def ready(self, node: int) -> Group:
        """Record that the node's first strong read has passed, so it is a voter and has the whole
        log."""
        return evolve(self, voters=self.voters | {node}, applied=_put(self.applied, node, self.log))

    def without(self, node: int, node_ids: tuple[str, ...]) -> Group | None:
        """The group after ``node`` has removed these voters. None: it does not lead, or those that
        are left are no quorum."""
        left = evolve(self, voters=frozenset(v for v in self.voters if self.ids[v] not in node_ids))
        return left if self.leads(node) and node in left.voters and left.quorum else None

    def write(self) -> Group:
        """Add an acknowledged write."""
        log = self.log + 1
        applied = tuple(
            log if run and has >= 0 else has
            for run, has in zip(self.runs, self.applied, strict=True)
        )
        return evolve(self, log=log, applied=applied)

    def fold(self, node: int) -> Group:
        return evolve(self, folded=_put(self.folded, node, self.applied[node]))

    def end(self, node: int, clean: bool) -> Group:
        whole = clean and self.folded[node] == self.applied[node]
        rested = self.folded[node] if whole else NOTHING
        return evolve(self, runs=_put(self.runs, node, 0), rested=_put(self.rested, node, rested))

    def wipe(self, node: int) -> Group:
        """The disk is lost."""
        return evolve(
            self,
            runs=_put(self.runs, node, 0),
            applied=_put(self.applied, node, NOTHING),
            folded=_put(self.folded, node, NOTHING),
            rested=_put(self.rested, node, NOTHING),
        )
