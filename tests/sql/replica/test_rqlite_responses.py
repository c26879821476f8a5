"""The gateway decides from the response of rqlited whether a failed write may have committed."""

from __future__ import annotations

import pytest

from runtime.requests.problems import ApiError
from runtime.sql.responses import results_of
from runtime.sql.upstream.connection import Response


def test_write_rejected_for_its_password_is_reported_as_not_committed() -> None:
    refused = Response(401, b"remote Execute not authorized\n")
    with pytest.raises(ApiError) as caught:
        results_of(refused, write=True)
    assert (caught.value.type, caught.value.may_have_committed) == ("unavailable", False)
