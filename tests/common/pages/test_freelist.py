"""A replica whose freelist is broken is reported as damaged."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from runtime.common.pages import layout, outer
from tests.common.pages.replica import Replica, stored


def test_lost_trunk_of_the_freelist_is_damage(tmp_path: Path) -> None:
    path = stored(tmp_path / "db", "CREATE TABLE t AS SELECT zeroblob(50000)", "DELETE FROM t")
    with outer.opened(path) as file:
        trunk = layout.first_trunk(file.page(1))
    with closing(Replica(path)) as replica:
        replica.db.execute("DELETE FROM pages WHERE rowid = ?", [trunk])
    with pytest.raises(outer.Damaged, match="freelist is broken"):
        outer.verify(path)
