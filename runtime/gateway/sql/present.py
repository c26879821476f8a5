"""Lets defaults and triggers use the present time, with the same value on every copy (R26).

A definition never reaches rqlited with ``CURRENT_TIMESTAMP`` or ``'now'`` in it. A *mark* stands in
their place: an expression that fails. So whichever way a write finds to it, no member ever reads
its own clock (F221).

A write that needs the present is sent between statements of ours, in the same entry of the log.
Those before it replace each mark by the gateway's time, let SQLite read that schema, and undo the
change: the time stays only in the memory of the connection. Those after it let SQLite forget it.
"""

from __future__ import annotations

import re
from datetime import datetime
from typing import Final

from runtime.gateway.sql.rules import OURS

CLOCKS: Final = {
    "current_timestamp": "%Y-%m-%d %H:%M:%S",
    "current_date": "%Y-%m-%d",
    "current_time": "%H:%M:%S",
}
"""SQLite's three names of the present. The fourth form is the text ``now``."""
NEEDED: Final = f"{OURS}present "
"""Each mark has this text, and so has the error with which it fails."""
MARKS: Final = {form: f"(json_extract('0','{NEEDED}{form}'))" for form in (*CLOCKS, "now")}
"""Databases have these texts in their schemas, so they can never change."""
MARKED: Final = f"SELECT 1 FROM sqlite_schema WHERE instr(sql, '{NEEDED}') LIMIT 1"

_NAME: Final = f"{OURS}present"
_RESET: Final = "PRAGMA writable_schema = RESET"
ON_ROLLBACK: Final = (f"CREATE TEMP VIEW {_NAME} AS SELECT 1", f"DROP VIEW temp.{_NAME}")
"""After a definition, a rollback lets SQLite read the schema again. Without this, a transaction
that fails would leave its time behind, except on a member that starts later."""
FORGETTING: Final = (f"SAVEPOINT {_NAME}", _RESET, f"RELEASE {_NAME}", *ON_ROLLBACK)
"""At a savepoint, full-text tables write what they hold in memory. The reset opens them anew."""

_CHANGE: Final = re.compile(r"INSERT|REPLACE|UPDATE|DELETE|WITH", re.IGNORECASE)
_INDIFFERENT: Final = re.compile(
    rf"SELECT|VALUES|SAVEPOINT|RELEASE|CREATE (TEMP TABLE|TABLE|INDEX) IF NOT EXISTS {OURS}",
    re.IGNORECASE,
)


def literal(form: str, moment: datetime) -> str:
    """What a form of the present means at this moment, which is in UTC."""
    if form == "now":
        return f"'{moment.isoformat(' ', 'milliseconds')[:23]}'"
    return f"'{moment.strftime(CLOCKS[form])}'"


def unmarked(sql: str) -> str:
    """A definition as its author wrote it."""
    for form, mark in MARKS.items():
        sql = sql.replace(mark, "'now'" if form == "now" else form.upper())
    return sql


def setting(moment: datetime) -> tuple[str, ...]:
    """The statements after which the marks mean this moment, until :data:`FORGETTING`."""
    sql = "sql"
    for form, mark in MARKS.items():
        sql = f"replace({sql}, {_text(mark)}, {_text(f'({literal(form, moment)})')})"
    return (
        f"SAVEPOINT {_NAME}",
        "PRAGMA writable_schema = ON",
        f"UPDATE sqlite_schema SET sql = {sql} WHERE instr(sql, '{NEEDED}')",
        _RESET,
        "SELECT 1 FROM sqlite_schema LIMIT 0",
        f"ROLLBACK TO {_NAME}",
        f"RELEASE {_NAME}",
        *ON_ROLLBACK,
    )


def wanted_by(sql: str) -> bool | None:
    """Whether the time must be set for a statement that goes to rqlited; None: it does not matter.

    It must not be set for a definition: ALTER TABLE edits the stored text at places that it has
    from memory. Nor for a condition that compares what a pragma has told of the defaults."""
    if sql.startswith(f"WITH {OURS}"):
        return False if "pragma_" in sql.lower() else None
    return None if _INDIFFERENT.match(sql) else _CHANGE.match(sql) is not None


def _text(text: str) -> str:
    return "'{}'".format(text.replace("'", "''"))
