"""The values that the supervisor reports about an rqlited: ready, probed, snapshotted, exited.

Counters exclude the node's own probes. An exit is reduced to one of a few causes, because the
engine's next step depends on it and operators see it (R61)."""

from __future__ import annotations

import re
import signal
from collections.abc import Sequence
from typing import Final

from attrs import field, frozen

from protocol.inputs import Cause


class OriginMissing(Exception):
    """Nobody has supplied the origin. The text is one line with the cause."""


@frozen
class Ready:
    """A process is ready, because a strong read has passed, or a follower has needed none. The
    leader answers a follower's read, so only ``applied_index`` shows whether the follower has
    caught up."""

    http_url: str = field(repr=False)
    """rqlited's URL. It includes the password, so it must not be logged."""
    applied_index: int
    """The index of the last log entry that this member has applied."""
    voters: tuple[str, ...]
    """The node ids of the voters, sorted."""
    leader: bool
    pid: int
    batches: int
    """How many batches the leader had when it answered the read. It is 0 if there was no read,
    because the follower's snapshot has them all."""


@frozen
class Probe:
    """The answer to one probe."""

    ok: bool
    applied_index: int = 0
    leader: bool = False
    voters: tuple[str, ...] = ()
    error: str = ""
    bytes_to_copy: int = 0
    file_bytes: int = 0


@frozen
class Reached:
    """The result of a snapshot or of a removal of voters, with the index that it has reached."""

    ok: bool
    applied_index: int = 0
    error: str = ""


DETAIL: Final = 500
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
    """The end of a run."""

    run: int
    code: int | None
    """The exit status. It is the negated signal number if a signal ended the process, and None if
    no process was started."""
    cause: Cause
    """``stopped``: exit 0 after our SIGTERM. ``killed``: a SIGKILL, from this node or another
    process, or a SIGTERM before rqlited could handle it. ``data_foreign``: another major of rqlite
    wrote the data. ``bootstrapped`` and ``origin_missing`` end a bootstrap."""
    detail: str
    """The last lines of stderr, bounded."""
    wal_empty: bool
    """Whether the process left an empty write-ahead log, which a seal requires (P34)."""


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
