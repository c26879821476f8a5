"""Dropped databases hold as much as the living ones of their application may, and no more (F186)."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from runtime.machine.directories import Directories
from runtime.rqlited.monitors.sizes import MIN_BYTES
from runtime.rqlited.trash import FILES, TrashLimit

MIB = 1 << 20


def dropped(directories: Directories, *names: str, size: int = MIB - 4096) -> list[str]:
    """Databases that went to the trash in this order; their incarnations."""
    for name in names:
        files = directories.create(name, f"s1-{name}", f"Qm.s1-{name}.1")
        with files.raft_log.open("wb") as log:
            log.truncate(size * FILES)
        directories.to_trash(files)
        time.sleep(0.001)  # the order is that of the file system's clock
    return [f"s1-{name}" for name in names]


def left(directories: Directories) -> set[str]:
    return {copy.name for copy in directories.in_trash()}


@pytest.fixture
def directories(tmp_path: Path) -> Directories:
    found = Directories(tmp_path)
    found.prepare()
    return found


def test_F186_what_was_dropped_first_goes_early(directories: Directories) -> None:
    dropped(directories, "a_1", "a_2", "a_3", "a_4", "b_1", "b_2")
    limit = TrashLimit(directories, lambda _: 2 * MIB)
    assert {path.parent.name for path in limit.apply(set(), set())} == {"a_1", "a_2"}
    assert left(directories) == {"a_3", "a_4", "b_1", "b_2"}, "another application loses nothing"
    assert limit.apply(set(), set()) == []


def test_F186_the_last_one_stays_and_so_does_what_may_be_a_last_replica(
    directories: Directories,
) -> None:
    (needed, _) = dropped(directories, "a_1", "a_2")
    dropped(directories, "a_3", size=9 * MIB)
    TrashLimit(directories, lambda _: MIB).apply(set(), {needed})
    assert left(directories) == {"a_1", "a_3"}


def test_F186_an_old_replica_of_a_living_database_goes_before_a_dropped_one(
    directories: Directories,
) -> None:
    dropped(directories, "a_1")
    living = dropped(directories, "a_2", "a_3")
    TrashLimit(directories, lambda _: 2 * MIB).apply(set(living), set())
    assert left(directories) == {"a_1", "a_3"}


def test_F186_an_empty_database_counts_too_and_without_a_limit_nothing_goes(
    directories: Directories,
) -> None:
    dropped(directories, "a_1", "a_2", "a_3", size=0)
    assert TrashLimit(directories, lambda _: 0).apply(set(), set()) == []
    TrashLimit(directories, lambda _: 2 * MIN_BYTES).apply(set(), set())
    assert left(directories) == {"a_2", "a_3"}
