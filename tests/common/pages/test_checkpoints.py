"""A reader keeps its state until a checkpoint has overwritten it with a later one."""

from __future__ import annotations

from contextlib import closing
from itertools import product
from pathlib import Path

import pytest

from runtime.common.sql import batch
from runtime.common.sql.messages import SandboxJob
from tests.common.pages.model import series
from tests.common.pages.replica import (
    LIMITS,
    Replica,
    Sandbox,
    replica_with_sandbox,
    request,
    rows_of,
    stored,
)

pytestmark = pytest.mark.slow

CHECKPOINTS = ("TRUNCATE", "PASSIVE")
EVENTS = ("write", "empty batch", *CHECKPOINTS)
ROWS = 120
"""Each row has its own page, and a reader needs several reads of the file for them."""
SCAN = "SELECT id, k FROM t"


def cause(event: str, replica: Replica, writer: Sandbox) -> None:
    if event == "write":
        writer.write(request("UPDATE t SET k = k + 1"))
    elif event == "empty batch":
        assert replica.apply(batch.Batch(()).statements(replica.writer_state))
    else:
        replica.checkpoint(event)


def is_overwritten(events: tuple[str, ...]) -> bool:
    return "write" in events and any(e in CHECKPOINTS for e in events[events.index("write") :])


@pytest.mark.parametrize("before", [(), ("write",), ("write", "TRUNCATE"), ("write", "PASSIVE")])
@pytest.mark.parametrize("reads_between", [False, True])
@pytest.mark.long
def test_cursor_fails_only_if_a_later_write_was_checkpointed(
    tmp_path: Path, before: tuple[str, ...], reads_between: bool
) -> None:
    """Without events ``before`` the cursor opens, the log is as empty as after a wake."""
    original = stored(
        tmp_path / "original",
        "CREATE TABLE t (id INTEGER PRIMARY KEY, k, v)",
        f"{series(ROWS)} INSERT INTO t SELECT i, 0, zeroblob(3000) FROM s",
    ).read_bytes()
    for number, events in enumerate(product(EVENTS, repeat=3)):
        (path := tmp_path / str(number)).write_bytes(original)
        with replica_with_sandbox(path) as (replica, writer), closing(Sandbox(replica)) as reader:
            for event in before:
                cause(event, replica, writer)
            wanted = rows_of(writer.read(SCAN))
            replies = [reader.run(SandboxJob("", [request(SCAN, fetch=1)], session="open"))]
            for event, fetch in zip(events, (40, 40, LIMITS.rows), strict=True):
                cause(event, replica, writer)
                if replies[-1].cursor and (reads_between or fetch == LIMITS.rows):
                    replies.append(
                        reader.run(SandboxJob("", [request(fetch=fetch)], session="resume"))
                    )
            if (error := replies[-1].outcomes[0].error) is None:
                assert [row for reply in replies for row in rows_of(reply)] == wanted, events
            else:
                assert (error.type, is_overwritten(events)) == ("conflict", True), events
        path.unlink()
