"""The steps of a revert, which a worker sends to the sandbox of a session.

The worker passes on the log from the reverted request onwards (:class:`Note`). The sandbox responds
with the requests whose rows it lacks, and gets the states before and after each
(:class:`Compare`). The worker repeats that under the write lock for the last few writes, and ends
with :class:`Apply`.

See ``specs/design/history.md#reverts``.
"""

from __future__ import annotations

from msgspec import Struct

from protocol.wire.records import Position
from runtime.common.sql.messages import Effect


class LoggedRequest(Struct, frozen=True, array_like=True):
    """A request that has taken effect. ``place`` is its index in the batch at ``position``, and
    ``effect`` is None if it is unknown."""

    position: str
    place: int
    effect: Effect | None

    @property
    def name(self) -> str:
        """Identifies the request within its database."""
        return f"{self.position}/{self.place}"


def order_of(name: str) -> tuple[Position, int]:
    """Return the position and the place in a :attr:`LoggedRequest.name`. Raises ValueError."""
    position, _, place = name.partition("/")
    return Position.parse(position), int(place)


class Note(Struct, frozen=True, tag=True):
    """The next requests of the log. Those of the first step begin with the whole batch of the
    request to revert, whose name is ``target``. With ``last``, the log has no more at present, and
    the result lists what is :class:`Pending`."""

    target: str
    requests: list[LoggedRequest]
    last: bool


class Compare(Struct, frozen=True, tag=True):
    """Finds the rows of the request with this name. The job's past files are the states before and
    after its position. The result lists what is still :class:`Pending`."""

    request: str


class Apply(Struct, frozen=True, tag=True):
    """Puts the rows back, under the write lock. The result is a
    :class:`runtime.common.operations.changes.Reverted`."""

    skip_conflicts: bool
    dry_run: bool


Step = Note | Compare | Apply


class Pending(Struct, frozen=True):
    """So many ``requests`` need a :class:`Compare`, and ``next`` is the name of the first. The
    reverted request is known to have changed so many ``rows``."""

    requests: int = 0
    next: str = ""
    rows: int = 0
