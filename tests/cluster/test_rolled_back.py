"""A node's data directory is put back to a backup while another member is away (P71)."""

from __future__ import annotations

import re
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
import trio

from tests.cli.command import torpor
from tests.cluster.actions import die
from tests.launcher import APP, Node, cluster, event
from tests.waits import own_rows, until_down, until_rows

pytestmark = [pytest.mark.real, pytest.mark.slow]


async def roll_back(nodes: list[Node], backup: Path) -> None:
    """Row 1 is everywhere. Rows 2 to 4 are on the first node only, and the others are down."""
    witness, away, restored = nodes
    await witness.execute("users", "CREATE TABLE t (n INT)")
    await witness.execute("users", "INSERT INTO t VALUES (1)")
    for node in nodes:
        await until_rows(node, [1])
    await die(away, restored)
    shutil.copytree(restored.data, backup, ignore=lambda at, names: sockets(Path(at), names))
    await restored.start()
    await until_down(witness, away)
    for n in (2, 3, 4):
        await witness.execute("users", "INSERT INTO t VALUES (?)", [n])
    await die(restored)
    shutil.rmtree(restored.data)
    shutil.move(backup, restored.data)


def sockets(folder: Path, names: list[str]) -> list[str]:
    return [name for name in names if (folder / name).is_socket()]


@pytest.mark.long
async def test_P71_a_rolled_back_member_is_rebuilt_and_nothing_is_lost(tmp_path: Path) -> None:
    async with cluster(tmp_path, hibernation_timeout="1h") as nodes:
        witness, away, restored = nodes
        await roll_back(nodes, tmp_path / "backup")
        at = len(restored.lines)
        await restored.start()
        await restored.until(event("replica stale"), since=at)
        await away.start()
        await restored.until(event("copy complete"), since=at, within=60)
        for node in nodes:
            await until_rows(node, [1, 2, 3, 4])
        assert "may lack" not in (await torpor(witness, "status"))[1]


@pytest.mark.long
async def test_P71_writes_that_were_cut_off_are_kept_and_reported(tmp_path: Path) -> None:
    async with cluster(tmp_path, hibernation_timeout="1h") as nodes:
        witness, away, restored = nodes
        await roll_back(nodes, tmp_path / "backup")
        await die(witness)
        await away.start()
        await restored.start()
        await away.execute("users", "INSERT INTO t VALUES (5)")
        assert await away.rows("users", "SELECT n FROM t") == [{"n": 1}, {"n": 5}]

        at = len(witness.lines)
        await witness.start()
        await witness.until(event("writes cut off"), since=at, within=60)
        await witness.until(event("copy complete"), since=at, within=60)
        assert await own_rows(witness) == [1, 5]
        status = " ".join((await torpor(away, "status", "--json"))[1].split())
        assert f"{APP}/users may lack acknowledged writes" in status
        (file,) = {*re.findall(r"are in (\S+\.sqlite)", status)}
        code, printed = await torpor(witness, "extract", file, str(tmp_path / "extracted"))
        assert code == 0, printed
        (plain,) = await trio.Path(tmp_path).glob("extracted/*.sqlite")
        with closing(sqlite3.connect(plain)) as kept:
            assert kept.execute("SELECT n FROM t").fetchall() == [(1,), (2,), (3,), (4,)]
        await trio.Path(file).unlink()
        assert "may lack" not in (await torpor(away, "status", "--json"))[1]
