"""The executor runs the effects of several steps without letting any task run in between."""

from __future__ import annotations

import inspect
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import trio

from protocol import effects, inputs
from runtime.common.machine.directories import Directories
from runtime.common.machine.ports import Ports
from runtime.node.execute import Executor
from tests.node.rqlited.rqlited_world import world
from tests.ports import port_block

pytestmark = pytest.mark.real


async def test_run_that_is_stopped_in_the_batch_of_its_start_ends(tmp_path: Path) -> None:
    outcomes, block = list[inputs.Input](), port_block(2, 2)
    # A run that never begins uses none of the other parts of the node.
    parts: dict[str, Any] = {name: Mock() for name in inspect.signature(Executor).parameters}
    async with world(tmp_path) as w, trio.open_nursery() as processes:
        parts |= {"feed": outcomes.append, "processes": processes, "supervisor": w.supervisor}
        parts |= {"ports": Ports(block.http, block.raft, ""), "directories": Directories(tmp_path)}
        start = effects.Start("shop_users", "s1-1-ffff", 1, "restart", "node")
        stop = effects.Terminate(start.incarnation, start.run, kill_after=0)
        Executor(**parts).run_effects(effects.Effects(actions=(start, stop)))
    (exited,) = outcomes
    assert isinstance(exited, inputs.ProcessExited)
    assert exited.cause == "killed"
