"""rqlited runs at a lower CPU priority than its node, on which all databases depend."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from runtime.common.machine import priority
from tests.node.rqlited.rqlited_world import Run, world

pytestmark = pytest.mark.real


def steps(run: Run) -> set[int]:
    """How many steps each thread of its process is behind this one. Bounded by the system."""
    pid = run.supervisor.pids()[run.spec.incarnation]
    own = os.getpriority(os.PRIO_PROCESS, 0)
    threads = [int(files.name) for files in Path(f"/proc/{pid}/task").iterdir()]
    return {os.getpriority(os.PRIO_PROCESS, thread) - own for thread in threads}


def bounded(wanted: int) -> set[int]:
    return {min(19 - os.getpriority(os.PRIO_PROCESS, 0), wanted)}


async def test_all_threads_of_rqlited_have_lower_priority_than_the_node(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        assert steps(await w.start("bootstrap")) == bounded(priority.RQLITED)
