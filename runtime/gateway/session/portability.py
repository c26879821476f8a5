"""What a statement may contain if rqlited's older SQLite is to compute the same rows from it."""

from __future__ import annotations

import math
import re
from itertools import pairwise
from typing import Any, Final

SAME_EVERYWHERE: Final = frozenset(
    """
    abs char coalesce count hex ifnull instr json_extract length lower ltrim max min nullif
    octet_length replace rtrim sign substr substring trim typeof unhex unicode upper zeroblob
    """.split()  # noqa: SIM905 (a list would take a line for each)
)
"""Deterministic functions that have not changed between rqlited's SQLite and ours."""
_GUIDE_THE_PLAN: Final = frozenset({"where", "order", "group", "distinct", "over", "min", "max"})
_EXPONENT: Final = re.compile(r"\d*e\d*|\d{19,}")
"""The token that has a number's exponent, or an integer that may be too large for 64 bits."""


def depends_on_plan(verb: str, words: list[str], *, reads: bool) -> bool:
    """Whether another query plan could give other rows, as that of an older SQLite. The order of a
    scan decides new row ids, who wins a conflict, and the value of a subquery with several rows.
    ``reads``: the statement reads a stored table."""
    if verb != "insert":
        resolves = {("or", "ignore"), ("or", "replace")} & {*pairwise(words)}
        return bool(resolves) or "select" in words or words.count("from") != (verb == "delete")
    if reads and (words.count("select") > 1 or not _GUIDE_THE_PLAN.isdisjoint(words)):
        return True
    # What remains has a choice only if it is a join.
    sources = [False]  # for each open parenthesis: whether a FROM clause has begun in it
    for word in words:
        if word == "join" or (sources[-1] and word in (",", "(")):
            return True
        if word == "(":
            sources.append(False)
        elif word == ")":
            sources.pop()
        elif word in ("from", "where", "select"):
            sources[-1] = word == "from"
    return False


def is_plain(value: Any) -> bool:
    return not isinstance(value, bytes) and value not in (math.inf, -math.inf)


def is_exact(token: str) -> bool:
    """Whether it is anything but a decimal number that no float represents exactly."""
    if _EXPONENT.fullmatch(token):
        return False
    whole, point, fraction = token.partition(".")
    if not point or not fraction.isdecimal() or not (whole or "0").isdecimal():
        return True
    return len(token) < 16 and int(fraction) % 5 ** len(fraction) == 0
