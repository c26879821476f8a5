"""Acknowledged writes survive when a node loses its disk right after a creation."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
import trio

from runtime.cli.spawned.cluster import node_rpc
from runtime.node.command import main
from tests.cluster.actions import die
from tests.launcher import cluster, is_live, joining, merged
from tests.waits import inspected

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.mark.long
async def test_founding_node_that_loses_its_disk_after_a_creation_rejoins_and_no_write_is_lost(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async with cluster(tmp_path, roomy=True) as nodes:
        first, *others = nodes
        await others[0].execute("users", "CREATE TABLE t (n INT)")
        await others[1].execute("users", "INSERT INTO t VALUES (7)")
        await die(first)
        shutil.rmtree(first.data)
        with trio.fail_after(20):
            for n, node in enumerate(others, 8):
                await node.execute("users", "INSERT INTO t VALUES (?)", [n])
                assert {"n": 7} in await node.rows("users", "SELECT n FROM t")

        # It does not found by itself, and says what to do.
        assert main(["--config", str(first.config)]) == 2
        said = capsys.readouterr().err
        assert "no cluster in" in said
        assert "`torpor join`" in said
        assert not first.data.exists()
        before, since = first.peer, len(first.lines)
        first.configure(**joining(*others))
        await first.start()
        assert first.peer != before
        await first.until(is_live(*others), since=since)
        await first.until(merged, since=since)
        assert await first.rows("users", "SELECT n FROM t ORDER BY n") == [
            {"n": 7},
            {"n": 8},
            {"n": 9},
        ]
        assert (await inspected(first))["state"] == ""  # served by the others
        expected = f"node@{before[-8:]} is down"
        with trio.fail_after(
            20
        ):  # its old self is known, and missed, as soon as the others have reported it
            while not any(
                expected in problem["text"]
                for problem in (await node_rpc(first, "status"))["problems"]
            ):
                await trio.lowlevel.checkpoint()
