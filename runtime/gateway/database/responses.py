"""Reads the results and the failures in rqlited's responses.

A response with HTTP 200 can still be a failure. This module decides whether a failed write may have
committed. Unless the failure is known to have no effect, it assumes that the write may have
committed.
"""

from __future__ import annotations

from typing import Any, Final

import orjson

from runtime.common.pages.protobuf import as_bytes, delimited, fields
from runtime.common.requests.problems import ApiError
from runtime.gateway.database.upstream.connection import Response

_NOT_APPLIED: Final = (
    "not leader",
    "not ready",
    "not open",
    "unauthorized",
)
"""The error texts with which rqlited rejects a write before it reaches the Raft log, so that the
write has certainly not committed. "Leadership lost" is not among them, because it occurs later."""
NOT_LEADER: Final = delimited(1, b"not leader")
"""The exact bytes with which a Raft port rejects a batch because its rqlited is not the leader."""
_UNAUTHORIZED: Final = 401
"""The HTTP status when rqlited, or the leader to which it has passed the request on, was shown a
wrong password. Nothing of the request has run."""


class StaleRead(ApiError):
    """rqlited has rejected a read with the error "stale read". The worker sends a read that only a
    leader accepts, so this shows that the local rqlited does not lead."""


def results_of(response: Response) -> list[dict[str, Any]]:
    """Return the result of each statement from rqlited's HTTP response. A statement's own error is
    part of its result. If rqlited itself has failed, raise an :class:`ApiError` that permits a
    retry, because all requests over HTTP are safe to repeat."""
    if response.status == _UNAUTHORIZED:
        raise ApiError("unavailable", "rqlited does not accept the password of this gateway")
    if response.status != 200:
        raise failure(response.body.decode("utf-8", "replace").strip(), write=False)
    try:
        document = orjson.loads(response.body)
        error = document.get("error")
        results: list[Any] = [] if error else document["results"]
        is_valid = bool(results) and {*map(type, results)} <= {dict}
    except ValueError, LookupError, AttributeError, TypeError:
        error = ""
        results = []
        is_valid = False
    if error:
        raise failure(str(error), write=False)
    if not is_valid:
        raise failure("rqlited's answer is not understood", write=False)
    return results


def results_of_batch(response: Response) -> list[dict[str, Any]]:
    """Return ``rows_affected`` and ``error`` for each statement of a batch that has run. Raises
    :class:`ApiError` for rqlited's own failures."""
    results: list[dict[str, Any]] = []
    try:
        for number, value in fields(response.body):
            if number == 1:
                raise failure(as_bytes(value).decode("utf-8", "replace"), write=True)
            results.append(_result(as_bytes(value)))
    except ValueError:
        results = []
    if not results:
        raise failure("rqlited's answer is not understood", write=True)
    return results


def _result(message: bytes) -> dict[str, Any]:
    """Decode an ``ExecuteQueryResponse`` of rqlite's ``command.proto``. Raises ValueError."""
    either = dict(fields(message))
    executed = dict(fields(as_bytes(either.get(2, b""))))
    error = as_bytes(either.get(3) or executed.get(3, b""))
    return {"rows_affected": executed.get(2, 0), "error": error.decode("utf-8", "replace")}


def failure(text: str, *, write: bool) -> ApiError:
    """Return the :class:`ApiError` for the message ``text``, with which rqlited itself has failed.
    For a ``write`` the error is ``may-have-committed``, unless ``text`` shows that the write never
    reached the Raft log."""
    cause = "the database's leader has changed" if "leader" in text else "replication has failed"
    detail = f"{cause} (rqlited: {text[:200]})"
    if write and not any(known in text.lower() for known in _NOT_APPLIED):
        return ApiError("may-have-committed", detail, may_have_committed=True)
    if "stale read" in text:
        return StaleRead("unavailable", detail)
    return ApiError("unavailable", detail)
