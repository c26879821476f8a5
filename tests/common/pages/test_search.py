"""The shortcuts of the search for a page never give other bytes than the replica has."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from runtime.common.pages import layout, outer
from runtime.common.pages.layout import PAGE, USABLE
from tests.common.pages.model import series
from tests.common.pages.replica import Replica, replica_with_sandbox, request, stored


def fill(name: str, rows: int) -> str:
    """Return a statement that creates a table with one row on each page."""
    return f"CREATE TABLE {name} AS {series(rows)} SELECT i, zeroblob(3000) AS v FROM s"


def assert_pages_are_the_rows(file: outer.OuterFile, replica: Replica) -> None:
    rows = dict(replica.db.execute("SELECT n, data FROM pages"))
    numbers = range(1, file.page_count + 1)
    for number in (*reversed(numbers), *numbers):
        assert file.padded(number) == rows.get(number, b"").ljust(PAGE, b"\0"), number


def test_old_copy_of_a_page_is_not_read_after_its_leaf_has_moved(tmp_path: Path) -> None:
    """The drop makes SQLite move the last leaves of the outer file into the freed ones. Until a
    checkpoint truncates the file, their old copies are still there, with valid checksums."""
    path = stored(tmp_path / "db", fill("dropped", 30), fill("t", 30))
    with replica_with_sandbox(path) as (replica, writer), outer.opened(*replica.paths) as file:
        assert_pages_are_the_rows(file, replica)
        writer.write(request("DROP TABLE dropped"))
        writer.write(request("UPDATE t SET i = -i"))
        file.refresh()
        assert_pages_are_the_rows(file, replica)


@pytest.mark.slow
def test_pages_are_found_in_a_tree_of_three_levels_with_gaps(tmp_path: Path) -> None:
    path = stored(tmp_path / "db", fill("t", 1200), "DELETE FROM t WHERE i > 600 AND i % 7 < 3")
    with closing(Replica(path)) as replica, outer.opened(*replica.paths) as file:
        assert_pages_are_the_rows(file, replica)


def test_page_is_verified_although_its_neighbour_has_shown_where_it_is(tmp_path: Path) -> None:
    path = stored(tmp_path / "db", fill("t", 30))
    with closing(Replica(path)) as replica:
        wrong = bytes(USABLE - 1) + b"?" + layout.checksum(11, bytes(USABLE))
        replica.db.execute("UPDATE pages SET data = ? WHERE n = 11", [wrong])
        with outer.opened(*replica.paths) as file:
            file.padded(10)
            with pytest.raises(outer.Damaged, match="page 11 has a wrong checksum"):
                file.padded(11)


def test_warm_point_read_verifies_no_page_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sql, verified = "SELECT i FROM t WHERE rowid = 9", list[int]()

    def counted(number: int, usable: bytes) -> bytes:
        verified.append(number)
        return layout.checksum(number, usable)

    with replica_with_sandbox(stored(tmp_path / "db", fill("t", 30))) as (_, sandbox):
        sandbox.read(sql)
        monkeypatch.setattr(outer, "checksum", counted)
        sandbox.read(sql)
    assert not verified
