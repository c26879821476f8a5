"""``python -m tests.bench large`` with a small tenant, and its comparison with plain SQLite."""

from __future__ import annotations

import shutil
from contextlib import closing
from pathlib import Path

import apsw
import pytest

from tests.bench.command import bench
from tests.bench.events import Reference

STEPS = "import reports steady_writes hibernation wake rebuild fork restore export power_cut replacement"


@pytest.mark.real
@pytest.mark.tools
@pytest.mark.long
async def test_tenant_keeps_its_contents_and_serves_in_every_step_of_its_life(
    tmp_path: Path,
) -> None:
    code, report = await bench(tmp_path, "large", "--megabytes=2", "--writes=20", "--settle=0")
    assert code == 0, report
    figures = report["figures"]
    assert [name for name, figure in figures.items() if "cpu_s" in figure] == STEPS.split()
    size = figures["size"]["value"]
    for step in ("import", "rebuild", "fork", "restore"):
        assert figures[step]["written_mb"] > size
        assert figures[step]["peak_disk_mb"] > size
        assert figures[step]["cpu_s"] > 0


def test_comparison_finds_each_kind_of_difference(tmp_path: Path) -> None:
    copy = tmp_path / "copy"
    with closing(Reference(tmp_path / "reference", 1)) as reference:
        for change, tables in {
            "CREATE TABLE migrations (name)": [],
            "UPDATE events SET payload = replace(payload, 'web', 'app') WHERE id = 9": ["events"],
            "DELETE FROM events WHERE id = 9": ["events"],
            "DROP INDEX events_at": ["events"],
            "INSERT INTO notes VALUES (1, NULL)": ["notes"],
        }.items():
            shutil.copyfile(reference.path, copy)
            with closing(apsw.Connection(str(copy))) as sqlite:
                sqlite.execute(change)
            assert reference.differences(copy) == tables, change
