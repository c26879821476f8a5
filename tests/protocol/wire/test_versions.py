"""Which release may use a data directory."""

from __future__ import annotations

import pytest

from protocol.wire.versions import ClusterVersion, Versions, directory_mismatch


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
