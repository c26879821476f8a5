"""What clients of a node wait for: a database that is created, or one that other nodes serve."""

from __future__ import annotations

from attrs import Factory, define

from protocol.wire.records import Attempt


@define
class Pending:
    """A name for which clients of this node wait, and the attempt to create it."""

    app: str
    name: str
    attempt: Attempt
    begun: int = -1
    """When this node asked for the creation. -1: it waits for its turn (F129)."""
    waiters: list[int] = Factory(list[int])
    came: int = 0
    """When it began to wait for its turn. 0: its node still listens."""

    @property
    def waits(self) -> bool:
        return self.begun < 0


@define
class Seeking:
    """A database of other nodes for which clients of this node wait, because it sleeps or because
    no member of it is heard. Volatile."""

    deadline: int
    epoch: int = 0
    """The epoch of the sleep that the wake intent named (P40)."""
    waiters: list[int] = Factory(list[int])


@define
class Inquiry:
    """A name that this node does not know, and about which it asks the others for one client."""

    request: int
    app: str
    name: str
    internal: str
    deadline: int
    answers: dict[str, bool] = Factory(dict[str, bool])
    """The nodes that do not know it either, and whether each is sure."""
