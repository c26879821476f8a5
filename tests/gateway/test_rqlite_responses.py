"""Whether a write that failed may have happened all the same."""

from __future__ import annotations

import pytest

from runtime.gateway.problems import ApiError
from runtime.gateway.sql.responses import is_local, results_of
from runtime.gateway.upstream.connection import Response


@pytest.mark.parametrize("text", ["out of memory", "database or disk is full", "disk I/O error"])
def test_F86_what_one_member_had_no_room_for_may_have_happened_on_the_others(text: str) -> None:
    assert is_local(text)


def test_F86_what_sqlite_refuses_everywhere_did_not_happen() -> None:
    assert not is_local("UNIQUE constraint failed: t.id")


def test_F126_a_write_whose_password_was_refused_did_not_happen() -> None:
    refused = Response(401, b"remote Execute not authorized\n")
    with pytest.raises(ApiError) as caught:
        results_of(refused, write=True)
    assert (caught.value.type, caught.value.may_have_committed) == ("unavailable", False)
