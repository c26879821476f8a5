"""Neither a slow node nor a slow start makes more work for a real rqlited."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
import trio

from runtime.node.rqlited.preparation import TEN_YEARS
from tests.node.rqlited.rqlited_group import group
from tests.node.rqlited.rqlited_world import world

pytestmark = pytest.mark.real


async def test_probe_outlasts_a_stall_of_its_node(tmp_path: Path) -> None:
    async def stall() -> None:
        time.sleep(2.1)  # noqa: ASYNC251 (the loop is meant to stand still)

    async with world(tmp_path) as w, trio.open_nursery() as nursery:
        run = await w.start("bootstrap")
        nursery.start_soon(stall)
        probe = await w.supervisor.probe(run.spec.incarnation, timeout=2)
        assert probe.ok, probe.error


async def test_polls_of_a_member_without_a_leader_back_off(tmp_path: Path) -> None:
    async with group(tmp_path, heartbeat=TEN_YEARS) as members:
        members.launch(0, "bootstrap")
        while not (runs := members.worlds[0].supervisor.running()):  # noqa: ASYNC110
            await trio.sleep(0.01)
        await trio.sleep(2)
        # The beginning and the end of a request each count as a use.
        assert runs[0].usage.uses // 2 <= 12
