"""The gateway decides from the response of rqlited whether a failed write may have committed."""

from __future__ import annotations

import pytest

from runtime.common.requests.problems import ApiError
from runtime.gateway.database.responses import results_of, results_of_batch
from runtime.gateway.database.upstream.connection import Response


def test_write_rejected_for_its_password_is_reported_as_not_committed() -> None:
    with pytest.raises(ApiError) as caught:
        results_of(Response(401, b"remote Request not authorized\n"))
    assert (caught.value.type, caught.value.may_have_committed) == ("unavailable", False)


@pytest.mark.parametrize("body", [b"", b"\x12\x05", b"\x10\x01", b"\x12\x02\x10\x01", b"\x08\x01"])
def test_batch_with_a_malformed_response_may_have_committed(body: bytes) -> None:
    with pytest.raises(ApiError) as caught:
        results_of_batch(Response(200, body))
    assert caught.value.may_have_committed


@pytest.mark.parametrize(
    "body",
    [b"\x12\x06\x1a\x04full", b"\x12\x08\x12\x06\x1a\x04full"],
    ids=["beside the result", "in the result"],
)
def test_error_of_a_statement_is_not_taken_for_success(body: bytes) -> None:
    assert results_of_batch(Response(200, body)) == [{"rows_affected": 0, "error": "full"}]
