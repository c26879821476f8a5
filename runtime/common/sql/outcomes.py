"""Decodes the outcome that is stored with an idempotency key."""

from __future__ import annotations

from typing import Final

import msgspec

from runtime.common.pages.compression import decompress
from runtime.common.sql.messages import Failure, Outcome, decode

OUTCOME_BYTES: Final = 2 << 20
"""Without its rows, an outcome is stored with an idempotency key only up to this size."""
_DEFLATED: Final = b"x"
"""The first byte of zlib's format. No outcome begins with it."""


def stored(found: tuple[str, bytes], digest: str) -> Outcome:
    """Return the outcome of the request that has stored an idempotency key. ``found`` holds that
    request's digest and its encoded outcome. ``digest`` is the digest of the new request. If the
    two digests differ, the outcome is the error ``idempotency-key-reused``."""
    if found[0] != digest:
        reused = Failure(
            "idempotency-key-reused",
            "this idempotency key was used for another request: use a new one",
        )
        return Outcome(error=reused, repeated=True)
    try:
        packed = found[1].startswith(_DEFLATED)
        outcome = decode(
            decompress(found[1], "zlib", OUTCOME_BYTES) if packed else found[1], Outcome
        )
    except (msgspec.MsgspecError, ValueError):
        outcome = Outcome()
    outcome.repeated = True
    return outcome
