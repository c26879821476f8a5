"""A started process gets the timer slack that it is given, and its parent keeps its own."""

from __future__ import annotations

from pathlib import Path

from runtime.common.confinement import confined_start

OWN = Path("/proc/self/timerslack_ns")


async def test_only_the_child_gets_the_timer_slack(tmp_path: Path) -> None:
    before, seen = OWN.read_text(), tmp_path / "seen"  # noqa: ASYNC240
    with seen.open("w") as output:
        child = await confined_start.open_process(
            None, ["cat", str(OWN)], timer_slack=0.002, stdout=output
        )
    assert await child.wait() == 0
    assert (seen.read_text(), OWN.read_text()) == ("2000000\n", before)  # noqa: ASYNC240
