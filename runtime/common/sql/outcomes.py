"""Decodes the outcome that is stored with an idempotency key."""

from __future__ import annotations

from typing import Final

import msgspec

from runtime.common.pages.compression import decompress
from runtime.common.sql.messages import Failure, Outcome, decode

OUTCOME_BYTES: Final = 2 << 20
"""The maximum size of an encoded outcome that is stored with an idempotency key, before
compression. A larger outcome is stored with empty results."""
_DEFLATED: Final = b"x"
"""The first byte of data that zlib has compressed. No uncompressed outcome begins with this byte,
so it shows whether a stored outcome is compressed."""


def stored(entry: tuple[str, bytes], digest: str) -> Outcome:
    """Return the outcome for a request whose idempotency key is already stored. ``entry`` has the
    digest and the encoded outcome of the earlier request, and ``digest`` is that of the new one. If
    the digests differ, the outcome is the error ``idempotency-key-reused``."""
    if entry[0] != digest:
        reused = Failure(
            "idempotency-key-reused",
            "this idempotency key was used for another request: use a new one",
        )
        return Outcome(error=reused, repeated=True)
    try:
        is_compressed = entry[1].startswith(_DEFLATED)
        outcome = decode(
            decompress(entry[1], "zlib", OUTCOME_BYTES) if is_compressed else entry[1], Outcome
        )
    except msgspec.MsgspecError, ValueError:
        outcome = Outcome()
    outcome.repeated = True
    return outcome
