"""A sick node leaves its work to the others, and returns by itself. ``make sick`` has further cases,
and also compares their latencies."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from tests.harness.journal import Journal
from tests.harness.sick.cases import CASES
from tests.harness.sick.run import started

pytestmark = [pytest.mark.real, pytest.mark.tools, pytest.mark.disks, pytest.mark.long]


async def test_requests_avoid_a_node_whose_disk_hangs_or_that_is_cut_off(tmp_path: Path) -> None:
    """The two cases are one test, because each test with disks has its own namespaces, and so
    would need its own cluster."""
    with closing(Journal(tmp_path / "journal.jsonl")) as journal:
        async with started(tmp_path, journal) as run:
            await run.play(CASES["hung-disk"])
            await run.play(CASES["isolated"])
    assert journal.failures == []
