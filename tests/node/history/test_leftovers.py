"""A node keeps data in its data directory that belongs to none of its databases (R51)."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest
import trio

from runtime.common.machine.directories import Directories
from tests.cli.command import torpor
from tests.launcher import APP, POLL_INTERVAL, Node, single_node

pytestmark = pytest.mark.real

OTHER = "ffff-7-00ff"


def copied(w: Node) -> Path:
    """Somebody has copied the data of the only database, as that of another one."""
    (place,) = Directories(w.data).replicas()
    other = place.path.with_name(OTHER)
    shutil.copytree(place.path, other)
    marker = json.loads(place.marker.read_bytes())
    (other / "marker").write_text(json.dumps(marker | {"incarnation": OTHER}))
    return other


@pytest.mark.long
async def test_R51_unknown_replica_directory_is_kept_until_an_operator_drops_it(
    tmp_path: Path,
) -> None:
    async with single_node(tmp_path, hibernation_timeout="1h") as w:
        await w.execute("orders", "CREATE TABLE t (n INTEGER)")
        await w.execute("orders", "INSERT INTO t VALUES (1), (2)")
        await w.stop()
        other = copied(w)
        await w.start()
        command, shown = f"torpor drop {APP}/orders --incarnation {OTHER}", ""
        with trio.fail_after(20):
            while command not in shown:
                shown = (await torpor(w, "status"))[1]
        assert other.exists()
        assert (await torpor(w, *command.split()[1:], "--yes"))[0] == 0
        with trio.fail_after(20):
            while other.exists():  # noqa: ASYNC110
                await trio.sleep(POLL_INTERVAL)
        undrop = ("undrop", f"{APP}/orders", "--into", "found")
        code, text = await torpor(w, *undrop)
        assert (code, "may lack writes" in text) == (1, True), text
        code, text = await torpor(w, *undrop, "--force")
        assert code == 0, text
        assert await w.rows("found", "SELECT n FROM t") == [{"n": 1}, {"n": 2}]
        rows = await w.rows("orders", "SELECT n FROM t ORDER BY n")
        assert [row["n"] for row in rows] == [1, 2], "the database itself goes on"
