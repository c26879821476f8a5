"""How many bytes a hibernating database takes on real nodes, and in their bucket.

The rows are random, so that compression hides no copy of them. See ``specs/guide/capacity.md``.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable
from contextlib import closing, suppress
from pathlib import Path

import pytest

from runtime.cli.spawned.cluster import node_rpc
from runtime.common.machine.directories import Directories
from tests.cli.command import torpor
from tests.launcher import APP, Node, single_node
from tests.node.history.bucket.backups import (
    ROWS,
    eventually,
    fill,
    settings,
    sleep,
    until_backed_up,
)
from tests.waits import inspected, until_asleep

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

DATA = 2_000_000
BALLAST = f"""CREATE TABLE ballast AS
    WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < {DATA // 1000})
    SELECT randomblob(1000) AS b FROM n"""


def size(paths: Iterable[Path]) -> int:
    total = 0
    for path in paths:
        with suppress(FileNotFoundError):  # A draft has been renamed.
            total += path.stat().st_size if path.is_file() else 0
    return total


async def test_hibernating_replica_takes_at_most_2_5_times_its_data(three: list[Node]) -> None:
    first = three[0]
    await fill(first, "users", 1)
    await first.execute("users", BALLAST)
    await node_rpc(first, "sleep", app=first.app, name="users")
    await until_asleep(three, "users", sealed=True)

    async def is_small() -> bool:
        sizes = [size(node.data.glob(f"{first.app}_users/**/*")) for node in three]
        return all(DATA < taken <= 2.5 * DATA for taken in sizes)

    await eventually(is_small)
    await fill(first, "users", 2)
    assert await first.rows("users", ROWS) == [{"n": 1}, {"n": 2}]


async def test_history_stores_an_import_only_once_although_some_rows_have_changed(
    tmp_path: Path,
) -> None:
    (bucket := tmp_path / "bucket").mkdir()
    with closing(sqlite3.connect(file := tmp_path / "users.sqlite")) as source:
        source.execute(BALLAST)
    async with single_node(tmp_path, history=settings(tmp_path, str(bucket))) as node:
        code, output = await torpor(node, "import", str(file), f"{APP}/users")
        assert code == 0, output
        await fill(node, "users", *range(21))
        await sleep([node], "users")
        incarnation = (await inspected(node, "users"))["incarnation"]

        async def is_uploaded() -> bool:
            """The upload of the writes begins when the hibernation's archiving is complete."""
            return any(bucket.glob(f"*/db/{incarnation}/*.writes~*"))

        await eventually(is_uploaded)
        await until_backed_up(tmp_path, str(bucket), users=[*range(21)])
        history = Directories(node.data).histories / incarnation
        assert DATA < size(history.iterdir()) < 1.1 * DATA
        assert DATA < size(bucket.glob(f"*/db/{incarnation}/*")) < 1.1 * DATA
