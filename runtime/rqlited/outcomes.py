"""What the supervisor reports of a running rqlited.

Each value comes from rqlited itself, at one moment, and its counters leave out this node's own
probes. A value that rqlited did not give is not guessed. :mod:`runtime.rqlited.exit` explains why
one ended."""

from __future__ import annotations

from attrs import field, frozen


@frozen
class Ready:
    """A strong read passed. On a follower the leader answered it, so only the follower's index
    shows whether it has caught up. Requests of direct clients during the start show in the first
    :class:`Probe`, whose counter begins at 0."""

    http_url: str = field(repr=False)
    """With the password."""
    applied_index: int
    """This member's own."""
    voters: tuple[str, ...]
    """Node ids, sorted."""
    leader: bool
    pid: int


@frozen
class Probe:
    """The answer to one probe."""

    ok: bool
    counter: int = 0
    """Client requests that rqlited counted, without our own probes. A restart sets it back. A probe
    of ours that timed out may count as a client's request, so that an error makes the database look
    busy, never idle (F40)."""
    applied_index: int = 0
    leader: bool = False
    voters: tuple[str, ...] = ()
    error: str = ""
    bytes_to_copy: int = 0
    file_bytes: int = 0


@frozen
class Snapshot:
    """If ``ok``, the WAL is folded into the database file up to ``applied_index`` (P34)."""

    ok: bool
    applied_index: int = 0
    error: str = ""
