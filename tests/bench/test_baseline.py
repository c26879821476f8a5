"""The benchmarks compare Torpor with a baseline of plain rqlited processes, which must clean up
when it cannot start."""

import socket
from pathlib import Path

import pytest

from runtime.node.rqlited.preparation import Timers
from tests.bench.baseline import BaselineFailed, baseline_create, baseline_stop, baseline_wake
from tests.node.rqlited.rqlited_world import SPEED, binary

pytestmark = pytest.mark.real


async def test_R63_benchmark_baseline_that_cannot_start_raises_and_leaves_no_process(
    tmp_path: Path,
) -> None:
    baseline, _ = await baseline_create(binary(), tmp_path / "baseline", Timers(SPEED))
    await baseline_stop(baseline)
    with (
        socket.create_server(("127.0.0.1", baseline.addresses[0][1])),
        pytest.raises(ExceptionGroup) as caught,
    ):
        await baseline_wake(baseline)
    assert caught.group_contains(BaselineFailed, match="address already in use")
    assert baseline.processes == ()
