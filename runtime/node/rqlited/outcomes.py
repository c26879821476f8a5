"""The values that the supervisor reports about an rqlited: ready, probed, snapshotted, exited.

An exit is reduced to one of a few causes, because the engine's next step depends on it and
operators see it (R61)."""

from __future__ import annotations

import re
import signal
from collections.abc import Sequence
from typing import Final

from attrs import field, frozen

from protocol.inputs import Cause


class OriginMissing(Exception):
    """Raised if the contents from which a replica or its snapshot is to be built cannot be obtained
    from the archive of the database's past writes. The message is one line with the cause."""


@frozen
class Ready:
    """Reports that an rqlited is ready to serve: a strong read through it has succeeded, or it is a
    follower that needed none. A follower forwards that read to its leader, so only
    ``applied_index`` shows whether the follower itself has caught up."""

    http_url: str = field(repr=False)
    """rqlited's URL. It includes the password, so it must not be logged."""
    applied_index: int
    """The index of the last log entry that this member has applied."""
    voters: tuple[str, ...]
    """The node ids of the voters, sorted."""
    leader: bool
    pid: int
    batches: int
    """How many write batches the leader had applied when it answered the strong read. It is 0 if no
    such read was needed, because this follower's snapshot has all writes."""


@frozen
class Probe:
    """The result of requesting an rqlited's applied index and Raft state. If ``ok`` is false, only
    ``error`` is meaningful."""

    ok: bool
    applied_index: int = 0
    leader: bool = False
    voters: tuple[str, ...] = ()
    error: str = ""
    bytes_to_copy: int = 0
    file_bytes: int = 0


@frozen
class Reached:
    """The result of a snapshot or of a removal of voters: the member's applied index afterwards if
    it is ``ok``, and otherwise an error message."""

    ok: bool
    applied_index: int = 0
    error: str = ""


DETAIL: Final = 500
"""The most characters in :attr:`Exit.detail`."""
_TAIL_LINES: Final = 3
_PORT: Final = re.compile(r"address already in use")
_DISK: Final = re.compile(
    r"permission denied|no space left on device|read-only file system|not a "
    r"directory|input/output error|disk I/O error"
    r"|database or disk is full|disk quota exceeded|failed to open store: mkdir",
    re.IGNORECASE,
)


@frozen
class Exit:
    """Reports how a run of rqlited has ended, or why its process was never started."""

    run: int
    code: int | None
    """The exit status. It is the negated signal number if a signal ended the process, and None if
    no process was started."""
    cause: Cause
    """Why the run has ended. Among the causes, ``stopped`` is the exit status 0 after this node's
    SIGTERM. ``killed`` is a SIGKILL from anybody, or a SIGTERM before rqlited could handle it.
    ``data_foreign`` means that another major version of rqlite wrote the data. ``bootstrapped`` and
    ``origin_missing`` are outcomes of a bootstrap."""
    detail: str
    """An explanation for the operator, such as the last lines of stderr. It has at most
    :data:`DETAIL` characters."""
    wal_empty: bool
    """Whether the process left an empty write-ahead log. Only then does the database file alone
    have all writes, as it must if it is to be read during a hibernation (P34)."""


def cause_of(
    code: int, stderr: Sequence[str], *, terminated: bool, killed: bool
) -> tuple[Cause, str]:
    """Classify an exit by its status ``code`` and last ``stderr`` lines. ``terminated`` and
    ``killed`` say which signals this node sent. Returns the cause and a detail for the operator."""
    for line in reversed(stderr) if code > 0 else ():
        if _PORT.search(line):
            return "port_taken", line[:DETAIL]
        if _DISK.search(line):
            return "disk", line[:DETAIL]
    tail = " | ".join(stderr[-_TAIL_LINES:])[-DETAIL:]
    if code == 0:
        return (
            ("stopped", "") if terminated else ("crashed", f"exited unexpectedly: {tail}"[:DETAIL])
        )
    if code == -signal.SIGKILL:
        if killed:
            return "killed", "by this node"
        return "killed", "from outside: out of memory, or by an operator"
    if code == -signal.SIGTERM and terminated:
        return "killed", "by SIGTERM before it could handle the signal"
    kind = f"signal {-code}" if code < 0 else f"exit status {code}"
    return "crashed", f"{kind}: {tail}"[:DETAIL]
