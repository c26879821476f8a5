"""Writes values as rqlite's HTTP interface does, for clients that expect that.

The rules are those of rqlite 8.26 and its driver, go-sqlite3:

- A column declared BOOLEAN has booleans. A column declared DATE, DATETIME or TIMESTAMP has times in
  the format of RFC 3339, made from texts or from seconds (or milliseconds) since 1970.
- Bytes are base64, or an array with ``blob_array``. In a column that is declared as text, or not at
  all, they become a text.
- A column without a declared type gets the type of its value in the first row.

Where rqlite would lose the value or fail (a text that is no time, bytes that are no text), the
stored value is given.
"""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta, timezone
from typing import Any, Final

import orjson

_TIMES: Final = frozenset({"date", "datetime", "timestamp"})
_TEXTS: Final = frozenset({"", "text", "json"})
_TEXT_BEGINS: Final = (
    "varchar",
    "varying character",
    "nchar",
    "native character",
    "nvarchar",
    "clob",
)
_TIME: Final = re.compile(
    r"(\d{4})-(\d\d)-(\d\d)(?:[ T](\d\d):(\d\d)(?::(\d\d)(?:\.(\d{1,9}))?([+-]\d\d:\d\d)?)?)?Z?",
    re.ASCII,
)
_MILLISECONDS: Final = 10**12
"""A larger number counts milliseconds, not seconds."""
_LATEST: Final = 2**63 // 10**6
"""The largest number of seconds: Go counts nanoseconds in 64 bits."""
_KINDS: Final[dict[type, str]] = {int: "integer", float: "real", str: "text", bytes: "text"}


class RqliteValues:
    """The rows of one result. ``declared``: the type of each column, in lower case."""

    def __init__(self, declared: list[str], blob_array: bool) -> None:
        self._declared, self._blob_array = declared, blob_array
        self._types = declared
        self._first = True

    def row(self, row: Sequence[object]) -> list[Any]:
        """The next row, with values that JSON has."""
        values = [self._value(value, n) for n, value in enumerate(row)]
        if self._first:
            pairs = zip(self._declared, row, strict=True)
            self._types = [kind or _KINDS.get(type(value), "") for kind, value in pairs]
            self._first = False
        return values

    def members(self, columns: list[str], names: list[str] | None, rows: bytes) -> bytes:
        """The members of a result. ``names``: the keys of each row, in the associative form."""
        if names is not None:
            types = orjson.dumps(dict(zip(names, self._types, strict=True)))
            return b'"types":%b,"rows":[%b]' % (types, rows)
        described = b'"columns":%b,"types":%b' % (orjson.dumps(columns), orjson.dumps(self._types))
        return b'%b,"values":[%b]' % (described, rows) if rows else described

    def _value(self, value: object, column: int) -> Any:
        declared = self._declared[column]
        try:
            if isinstance(value, int):
                return _integer(value, declared)
            if isinstance(value, str) and declared in _TIMES:
                return _time_of_text(value)
            if isinstance(value, bytes) and _is_text(self._types[column]):
                return value.decode()
        except (ValueError, OverflowError):
            pass
        if isinstance(value, bytes):
            return list(value) if self._blob_array else b64encode(value).decode()
        return value


def _is_text(kind: str) -> bool:
    return kind in _TEXTS or kind.startswith(_TEXT_BEGINS)


def _integer(value: int, declared: str) -> Any:
    if declared == "boolean":
        return value > 0
    if declared not in _TIMES or abs(value) > _LATEST:
        return value
    seconds, rest = divmod(value, 1000) if abs(value) > _MILLISECONDS else (value, 0)
    return _written(datetime(1970, 1, 1, tzinfo=UTC) + timedelta(seconds=seconds), f"{rest:03}")


def _time_of_text(text: str) -> str:
    found = _TIME.fullmatch(text)
    if found is None:
        return text
    year, month, day, hour, minute, second = (int(part or 0) for part in found.groups()[:6])
    moment = datetime(year, month, day, hour, minute, second, tzinfo=_zone(found[8]))
    return _written(moment, found[7] or "")


def _zone(offset: str | None) -> timezone:
    if offset is None:
        return UTC
    ahead = timedelta(hours=int(offset[1:3]), minutes=int(offset[4:6]))
    return timezone(-ahead if offset[0] == "-" else ahead)


def _written(moment: datetime, fraction: str) -> str:
    digits = fraction.rstrip("0")
    plain = moment.isoformat(timespec="seconds")
    zone = "Z" if plain[19:] == "+00:00" else plain[19:]
    return f"{plain[:19]}.{digits}{zone}" if digits else plain[:19] + zone
