"""What a node has noted, each with its time."""

from __future__ import annotations

from attrs import frozen

from protocol.effects import Decision


@frozen
class Decided:
    """A decision, and when it was made (µs on the node's clock)."""

    at: int
    decision: Decision


@frozen
class Leftover:
    """Data in this node's data directory that belongs to none of its replicas. ``since``: when it
    was noticed (µs on the node's clock)."""

    internal: str
    since: int
