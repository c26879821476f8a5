"""SQL replacements for the functions that Django's SQLite backend implements in Python.

The server cannot call Python. So each function becomes a *pattern*: an SQL expression of SQLite's
built-in functions, with ``{0}`` and ``{1}`` for its arguments. Django stores times as text, and
durations as microseconds."""

from __future__ import annotations

import json
import re
from bisect import bisect_left
from collections.abc import Sequence
from datetime import UTC, datetime
from functools import cache
from typing import Any, Final
from zoneinfo import ZoneInfo

Expression = tuple[str, Sequence[Any]]

PARTS: Final = {
    "year": "CAST(strftime('%%Y', {0}) AS INTEGER)",
    "month": "CAST(strftime('%%m', {0}) AS INTEGER)",
    "day": "CAST(strftime('%%d', {0}) AS INTEGER)",
    "hour": "CAST(strftime('%%H', {0}) AS INTEGER)",
    "minute": "CAST(strftime('%%M', {0}) AS INTEGER)",
    "second": "CAST(strftime('%%S', {0}) AS INTEGER)",
    "quarter": "((CAST(strftime('%%m', {0}) AS INTEGER) + 2) / 3)",
    "week_day": "(CAST(strftime('%%w', {0}) AS INTEGER) + 1)",
    "iso_week_day": "((CAST(strftime('%%w', {0}) AS INTEGER) + 6) %% 7 + 1)",
    "week": "((CAST(strftime('%%j', {0}, '-3 days', 'weekday 4') AS INTEGER) - 1) / 7 + 1)",
    "iso_year": "CAST(strftime('%%Y', {0}, '-3 days', 'weekday 4') AS INTEGER)",
}
DATES: Final = {
    "year": "strftime('%%Y-01-01', {0})",
    "quarter": "date({0}, 'start of month', '-' || ((strftime('%%m', {0}) - 1) %% 3) || ' months')",
    "month": "strftime('%%Y-%%m-01', {0})",
    "week": "date({0}, '-6 days', 'weekday 1')",
    "day": "date({0})",
}
TIMES: Final = {
    "hour": "strftime('%%H:00:00', {0})",
    "minute": "strftime('%%H:%%M:00', {0})",
    "second": "strftime('%%H:%%M:%%S', {0})",
}
DATETIMES: Final = {
    **{kind: f"({template} || ' 00:00:00')" for kind, template in DATES.items()},
    **{kind: f"(date({{0}}) || ' ' || {template})" for kind, template in TIMES.items()},
}

# SQLite's date functions round to milliseconds. So SECONDS cuts the fraction of a second off a
# time's text, and FRACTION returns that fraction by itself.
SECONDS: Final = "substr({0}, 1, instr({0} || '.', '.') - 1)"
FRACTION: Final = "substr({0}, instr({0} || '.', '.'))"
MICROSECONDS: Final = (
    f"(unixepoch({SECONDS}) * 1000000 + CAST(round(({FRACTION}) * 1e6) AS INTEGER))"
)
"""Converts a date or a time to microseconds since 1970."""
MOMENT: Final = (
    "(datetime({0} / 1000000 - ({0} %% 1000000 < 0), 'unixepoch') || "
    "replace(printf('.%%06d', ({0} %% 1000000 + 1000000) %% 1000000), '.000000', ''))"
)
"""Converts microseconds since 1970 to a time as text."""
DAY: Final = "date({0} / 1000000, 'unixepoch')"
WHOLE_DAYS: Final = "({0} - ({0} %% 86400000000 + 86400000000) %% 86400000000)"

_REPEAT: Final = "replace(hex(zeroblob({1})), '00', {0})"
_FILLING: Final = f"substr({_REPEAT.format('{2}', '{1}')}, 1, max(0, {{1}} - length({{0}})))"
FUNCTIONS: Final = {
    # SQLite has these six only if it was built with its math functions.
    "FLOOR": "(CAST({0} AS INTEGER) - ({0} < CAST({0} AS INTEGER)))",
    "CEILING": "(CAST({0} AS INTEGER) + ({0} > CAST({0} AS INTEGER)))",
    "MOD": "({0} - {1} * CAST(1.0 * {0} / {1} AS INTEGER))",
    "PI": "3.141592653589793",
    "DEGREES": "({0} * 57.29577951308232)",
    "RADIANS": "({0} * 0.017453292519943295)",
    "COT": "(1 / tan({0}))",
    "RANDOM": "((random() & 9007199254740991) / 9007199254740992.0)",
    "REPEAT": f"substr({_REPEAT}, 1, {{1}} * length({{0}}))",
    "LPAD": f"substr({_FILLING} || {{0}}, 1, {{1}})",
    "RPAD": f"substr({{0}} || {_FILLING}, 1, {{1}})",
    "UUIDV4": (
        "printf('%%012x4%%03x%%x%%015x', random() & 0xffffffffffff, random() & 0xfff, "
        "8 + (random() & 3), random() & 0xfffffffffffffff)"
    ),
}
XOR: Final = "(({0} | {1}) - ({0} & {1}))"

_OFFSET: Final = "(SELECT value FROM json_each({1}) WHERE key <= {0} ORDER BY key DESC LIMIT 1)"
_YEARS: Final = (1900, 2100)
_STEP: Final = 3 * 86400
"""The interval in seconds at which a time zone's UTC offset is sampled to find its changes. No zone
has changed its offset and changed it back within this time."""


def fill(pattern: str, *arguments: Expression) -> tuple[str, tuple[Any, ...]]:
    """Replace the placeholders ``{0}``, ``{1}``, … of an SQL pattern with these expressions, and
    return the SQL and its parameters."""
    used = [arguments[int(number)] for number in re.findall(r"\{(\d)}", pattern)]
    sql = pattern.format(*(f"({expression})" for expression, _ in arguments))
    return sql, tuple(value for _, values in used for value in values)


def local(moment: Expression, zone: str) -> Expression:
    """Return the SQL expression that converts a time in UTC to the local time of ``zone``, in whole
    seconds. Raises ZoneInfoNotFoundError for an unknown zone."""
    seconds = fill(SECONDS, moment)
    if fixed := re.fullmatch(r"(?:UTC)?([+-])(\d\d?)(?::?(\d\d))?", zone):
        sign, hours, minutes = fixed.groups("0")
        return fill(f"datetime({{0}}, '{sign}{60 * int(hours) + int(minutes)} minutes')", seconds)
    return fill(f"datetime({{0}}, {_OFFSET} || ' seconds')", seconds, ("%s", [_offsets(zone)]))


@cache
def _offsets(name: str) -> str:
    """Return a JSON object that maps each UTC time at which the zone's offset changes to the new
    offset from UTC, in seconds. The key "" has the offset before the first change."""
    zone = ZoneInfo(name)

    def ahead(second: int) -> int:
        offset = datetime.fromtimestamp(second, zone).utcoffset()
        assert offset is not None
        return int(offset.total_seconds())

    first, last = (int(datetime(year, 1, 1, tzinfo=UTC).timestamp()) for year in _YEARS)
    offsets = {"": ahead(first)}
    for begin in range(first, last, _STEP):
        if (new_offset := ahead(begin + _STEP)) != ahead(begin):
            seconds = range(begin, begin + _STEP + 1)
            change = seconds[
                bisect_left(seconds, True, key=lambda second: ahead(second) == new_offset)
            ]
            offsets[f"{datetime.fromtimestamp(change, UTC):%Y-%m-%d %H:%M:%S}"] = new_offset
    return json.dumps(offsets, separators=(",", ":"))
