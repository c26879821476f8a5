"""Which release may use a data directory, or join a cluster."""

from __future__ import annotations

import pytest

from protocol.wire.versions import ClusterVersion, Versions, directory_mismatch, mismatch


@pytest.mark.parametrize(
    ("prepared", "active", "error"),
    [
        (6, 6, ""),
        (3, 3, ""),
        (3, 0, ""),
        (2, 2, ""),
        (7, 6, "too old"),
        (1, 1, "torpor export"),
        (3, 1, "torpor export"),
    ],
)
def test_release_uses_only_a_directory_whose_rows_it_can_read(
    prepared: int, active: int, error: str
) -> None:
    """Rows may have the formats of any version from the active one to the prepared one."""
    release = Versions("0.7.0", oldest=3, newest=6)

    why = directory_mismatch(release, ClusterVersion(prepared, active, "another"))

    assert error in why
    assert bool(why) == bool(error)


@pytest.mark.parametrize(("active", "written"), [(0, 3), (5, 5)])
def test_node_writes_its_oldest_formats_until_it_knows_the_active_version(
    active: int, written: int
) -> None:
    assert Versions("0.7.0", oldest=3, newest=6, prepared=active, active=active).written == written


@pytest.mark.parametrize(("active", "error"), [(0, ""), (2, "stop all nodes"), (3, "")])
def test_node_is_told_how_to_join_a_cluster_of_an_older_release(active: int, error: str) -> None:
    cluster = Versions("another", oldest=2, newest=3, prepared=active, active=active)

    why = mismatch(Versions("0.7.0", oldest=3, newest=6), cluster)

    assert error in why
    assert bool(why) == bool(error)
