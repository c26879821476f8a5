"""A table that is six times as large as the usual page cache, and statements that need all of it."""

from __future__ import annotations

from tests.common.pages.model import series

PAGES = 1500
_PASSES = 5
TABLE = f"CREATE TABLE t AS {series(PAGES)} SELECT i AS k, zeroblob(3000) AS v FROM s"
"""Each row has its own page."""
LOOKUPS = f"{series(_PASSES * PAGES)} SELECT k FROM s CROSS JOIN t ON t.rowid = 1 + i * 7 % {PAGES}"
"""Reads each row several times, in an order in which the usual cache never has its page."""
REPORT = f"SELECT sum(k) AS total FROM ({LOOKUPS})"
TOTAL = _PASSES * sum(range(PAGES + 1))
