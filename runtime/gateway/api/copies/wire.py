"""Decodes the Protocol Buffers messages that the clients of local copies send. The number of fields
is limited, so that a large message cannot block the event loop."""

from __future__ import annotations

from itertools import islice
from typing import Any, Final

from runtime.common.pages import protobuf
from runtime.common.requests.problems import ApiError

_FIELDS: Final = 32


class Message:
    """One protobuf message, whose nested messages are decoded on demand. It may have at most
    ``limit`` fields, counting each element of a repeated field. A missing field reads as empty or
    0. All methods raise :class:`ApiError` if the message is malformed."""

    def __init__(self, data: bytes, limit: int = _FIELDS) -> None:
        try:
            self._fields: list[tuple[int, Any]] = [*islice(protobuf.fields(data), limit + 1)]
        except ValueError:
            raise malformed() from None
        if len(self._fields) > limit:
            raise ApiError("bad-request", f"a message has more than {limit} fields: send fewer")

    def repeated(self, number: int) -> list[bytes]:
        """Return all values of the repeated field ``number``, whose type must be bytes, string or
        message."""
        values = [value for field, value in self._fields if field == number]
        if not all(isinstance(value, bytes) for value in values):
            raise malformed()
        return values

    def data(self, number: int) -> bytes:
        """Return the raw bytes of the field ``number``, which may be a nested message. If the field
        occurs more than once, its last value counts."""
        return b"".join(self.repeated(number)[-1:])

    def text(self, number: int) -> str:
        return decoded(self.data(number))

    def integer(self, number: int) -> int:
        value = dict(self._fields).get(number, 0)
        if not isinstance(value, int):
            raise malformed()
        return value


def decoded(text: bytes) -> str:
    """Decode UTF-8. Raises :class:`ApiError`."""
    try:
        return text.decode()
    except UnicodeDecodeError:
        raise malformed() from None


def malformed() -> ApiError:
    return ApiError("bad-request", "the request's body is not a valid message of this protocol")
