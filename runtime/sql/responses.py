"""Reads the results and the failures in rqlited's responses.

A response with HTTP 200 can still be a failure. This module decides whether a failed write may have
committed; in doubt, it may have.
"""

from __future__ import annotations

from typing import Any, Final

import orjson

from runtime.requests.problems import ApiError
from runtime.sql.upstream.connection import Response

_NOT_APPLIED: Final = (
    "not leader",
    "leader not found",
    "no leader",
    "stale read",
    "not ready",
    "store not open",
    "not open",
    "pool get: ",
    "write protobuf ",
)
"""Failures that rqlited reports before it gives a statement to Raft.

The last two come from a follower that could not connect to its leader, or could not send it the
whole statement. (When the connection broke while the follower was *reading*, the leader may have
received the statement.) *Leadership lost* comes later than that, so it is not in this list."""
_UNAUTHORIZED: Final = 401
"""The HTTP status when rqlited, or the leader to which it has passed the request on, was shown a
wrong password. Nothing of the request has run."""


class StaleRead(ApiError):
    """rqlited has rejected a read that only a leader passes."""


def results_of(response: Response, *, write: bool) -> list[dict[str, Any]]:
    """Return the results in rqlited's response, including errors of single statements. Raises
    :class:`ApiError` for rqlited's own failures."""
    if response.status == _UNAUTHORIZED:
        raise ApiError("unavailable", "rqlited does not accept the password of this gateway")
    if response.status != 200:
        raise failure(response.body.decode("utf-8", "replace").strip(), write=write)
    try:
        answer = orjson.loads(response.body)
        error = answer.get("error")
        results: list[Any] = [] if error else answer["results"]
        good = bool(results) and {*map(type, results)} <= {dict}
    except (ValueError, LookupError, AttributeError, TypeError):
        error, results, good = "", [], False
    if error:
        raise failure(str(error), write=write)
    if not good:
        raise failure("rqlited's answer is not understood", write=write)
    return results


def failure(text: str, *, write: bool) -> ApiError:
    """Return the error for a failure of rqlited itself, not of a statement. A write may have
    committed unless ``text`` is a known failure that precedes Raft."""
    cause = "the database's leader has changed" if "leader" in text else "replication has failed"
    detail = f"{cause} (rqlited: {text[:200]})"
    if write and not any(known in text.lower() for known in _NOT_APPLIED):
        return ApiError("may-have-committed", detail, may_have_committed=True)
    if "stale read" in text:
        return StaleRead("unavailable", detail)
    return ApiError("unavailable", detail)
