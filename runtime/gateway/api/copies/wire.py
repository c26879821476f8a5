"""Decodes the Protocol Buffers that clients send, in a time that does not depend on their size."""

from __future__ import annotations

from itertools import islice
from typing import Any, Final

from runtime.common.pages import protobuf
from runtime.common.requests.problems import ApiError

_FIELDS: Final = 32


class Message:
    """One message, whose nested messages are decoded on demand. It may have ``limit`` fields,
    counting each element of a repeated one. A field that is missing has its default. All methods
    raise :class:`ApiError` if the message is malformed."""

    def __init__(self, data: bytes, limit: int = _FIELDS) -> None:
        try:
            self._fields: list[tuple[int, Any]] = [*islice(protobuf.fields(data), limit + 1)]
        except ValueError:
            raise malformed() from None
        if len(self._fields) > limit:
            raise ApiError("bad-request", f"a message has more than {limit} fields: send fewer")

    def repeated(self, number: int) -> list[bytes]:
        """Return the elements of a field of bytes, texts or messages."""
        values = [value for field, value in self._fields if field == number]
        if not all(isinstance(value, bytes) for value in values):
            raise malformed()
        return values

    def data(self, number: int) -> bytes:
        """Return a field of bytes, or a nested message."""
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
