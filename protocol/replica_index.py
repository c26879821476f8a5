"""An index of the directory by the nodes that hold each database.

It is updated as records change, so placement and the status never walk all databases."""

from __future__ import annotations

from collections import Counter

from attrs import Factory, define

from protocol.ids import Peer
from protocol.wire.records import Record


@define
class ReplicaIndex:
    """Covers all records, awake or hibernating. A member that has not joined yet counts too."""

    per_node: Counter[Peer] = Factory(Counter[Peer])
    """Node → the number of databases of which it is a member."""
    by_nodes: dict[tuple[Peer, ...], set[str]] = Factory(dict[tuple[Peer, ...], set[str]])
    """Sorted members → the incarnations that have exactly these."""

    def replace(self, old: Record | None, new: Record | None) -> None:
        """A record was added (``old`` is None), changed, or removed (``new`` is None)."""
        if old is not None and new is not None and old.members == new.members:
            return
        if old is not None:
            nodes = tuple(sorted(old.peers))
            self.per_node.subtract(nodes)
            self.by_nodes[nodes].remove(old.incarnation)
            if not self.by_nodes[nodes]:
                del self.by_nodes[nodes]
        if new is not None:
            nodes = tuple(sorted(new.peers))
            self.per_node.update(nodes)
            self.by_nodes.setdefault(nodes, set()).add(new.incarnation)
