"""The baton, which an HTTP client sends back with its next request on the same stream.

It contains the whole state of the stream, so any gateway can serve the next request, and an idle
stream costs nothing. It is signed with the client's own credential, and for one database. That
rejects a baton that is damaged or somebody else's. Its holder could compute one, but gains nothing:
it contains only what a client may choose anyway, and a session answers only the credential that
has opened it.
"""

from __future__ import annotations

import base64
import hmac
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from runtime.common.sql.messages import encode
from runtime.gateway.api.hrana.messages import violation
from runtime.gateway.api.hrana.stream import TEXT_CHARACTERS, TEXTS, Saved, Texts

_SIGNATURE: Final = 16
_Text = Annotated[str, Meta(max_length=TEXT_CHARACTERS)]
_Content = tuple[Saved, Annotated[dict[int, _Text], Meta(max_length=TEXTS)]]
_decode: Final = msgspec.msgpack.Decoder(_Content).decode


def _signature(credential: str, database: str, content: bytes) -> bytes:
    return hmac.digest(f"baton {database} {credential}".encode(), content, "sha256")[:_SIGNATURE]


def write(credential: str, database: str, saved: Saved, texts: Texts) -> bytes:
    """Encode and sign a stream's state as a baton, in ASCII that needs no escapes in JSON."""
    content = encode((saved, texts.by_id))
    return base64.urlsafe_b64encode(_signature(credential, database, content) + content)


def read(credential: str, database: str, baton: str | None) -> tuple[Saved, Texts]:
    """Return the stream's state from a baton, or that of a new stream if there is no baton. Raises
    :class:`ApiError` if the baton is invalid."""
    if not baton:
        return Saved(), Texts({})
    try:
        signed = base64.urlsafe_b64decode(baton)
        signature = signed[:_SIGNATURE]
        content = signed[_SIGNATURE:]
        if hmac.compare_digest(signature, _signature(credential, database, content)):
            saved, texts = _decode(content)
            return saved, Texts(texts)
    except ValueError, RecursionError, msgspec.MsgspecError:
        pass
    raise violation("Received an invalid baton: it is not one of this database and this token")
