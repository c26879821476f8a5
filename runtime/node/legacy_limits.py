"""Moves the limits of applications from ``applications.json`` into the store, once.

Earlier versions kept them in that file, each with the wall-clock time of its change. The rows get
version 0, below every later change, and that time only as a tie-breaker between old files. So the
nodes agree on the same values as before, in whatever order they are upgraded.
"""

from __future__ import annotations

from pathlib import Path

import msgspec

from protocol.effects import Write
from protocol.wire import codec
from protocol.wire.records import AppLimit, LimitKind
from runtime.monitoring.status import OLD_LIMITS
from runtime.node.store import Store

_Table = dict[str, dict[LimitKind, tuple[int, int]]]


def migrate(data_dir: Path, store: Store) -> None:
    """Call it before the engine boots. An unreadable file stays: see
    :func:`runtime.monitoring.status.unreadable_limits`."""
    try:
        table = msgspec.json.decode((data_dir / OLD_LIMITS).read_bytes(), type=_Table)
    except (OSError, ValueError, msgspec.MsgspecError):
        return
    stored = dict(store.rows())  # a crash may have left the file after its migration
    rows = [
        AppLimit(app, kind, 0, f"{at:020d}", value)
        for app, limits in table.items()
        for kind, (at, value) in limits.items()
    ]
    writes = [Write(f"limit/{row.key}", codec.encode(row)) for row in rows]
    store.write(write for write in writes if write.key not in stored)
    (data_dir / OLD_LIMITS).unlink()
