"""Whether a write that failed may have happened all the same."""

from __future__ import annotations

import pytest

from runtime.gateway.problems import ApiError
from runtime.gateway.sql.responses import results_of
from runtime.gateway.upstream.connection import Response


def test_F126_a_write_whose_password_was_refused_did_not_happen() -> None:
    refused = Response(401, b"remote Execute not authorized\n")
    with pytest.raises(ApiError) as caught:
        results_of(refused, write=True)
    assert (caught.value.type, caught.value.may_have_committed) == ("unavailable", False)
