"""Django's database operations for SQLite, with plain SQL in place of the Python functions that the
server cannot call."""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from django.conf import settings
from django.db import DatabaseError, NotSupportedError, OperationalError
from django.db.backends.sqlite3.operations import DatabaseOperations as SQLiteOperations

from torpor.django import patterns
from torpor.django.patterns import Expression, fill

_REFERRING = """
    WITH RECURSIVE tables(name) AS (
        SELECT %s UNION
        SELECT child.name FROM tables
        JOIN sqlite_schema AS child ON child.type = 'table'
        JOIN pragma_foreign_key_list(child.name) AS link ON link."table" = tables.name
    ) SELECT name FROM tables
"""


class DatabaseOperations(SQLiteOperations):
    compiler_module = "torpor.django.compiler"

    def _local(self, sql: str, params: Any, tzname: str | None) -> Expression:
        """Return the SQL expression that converts a stored time to the zone ``tzname``, in whole
        seconds. Raises NotSupportedError if a conversion is needed and times are not stored in
        UTC."""
        if not (tzname and settings.USE_TZ) or tzname == self.connection.timezone_name:
            return fill(patterns.SECONDS, (sql, params))
        if self.connection.timezone_name != "UTC":
            raise NotSupportedError(f"only times that are stored in UTC can be shown in {tzname}")
        return patterns.local((sql, params), tzname)

    def _part(self, patterns_by_kind: dict[str, str], kind: str, moment: Expression) -> Expression:
        if kind.lower() not in patterns_by_kind:
            raise OperationalError(f"{kind!r} is not a part of a date or a time")
        return fill(patterns_by_kind[kind.lower()], moment)

    def date_extract_sql(self, lookup_type: str, sql: str, params: Any) -> Expression:
        return self.datetime_extract_sql(lookup_type, sql, params, None)

    def time_extract_sql(self, lookup_type: str, sql: str, params: Any) -> Expression:
        return self.datetime_extract_sql(lookup_type, sql, params, None)

    def datetime_extract_sql(
        self, lookup_type: str, sql: str, params: Any, tzname: str | None
    ) -> Expression:
        return self._part(patterns.PARTS, lookup_type, self._local(sql, params, tzname))

    def date_trunc_sql(
        self, lookup_type: str, sql: str, params: Any, tzname: str | None = None
    ) -> Expression:
        return self._part(patterns.DATES, lookup_type, self._local(sql, params, tzname))

    def time_trunc_sql(
        self, lookup_type: str, sql: str, params: Any, tzname: str | None = None
    ) -> Expression:
        return self._part(patterns.TIMES, lookup_type, self._local(sql, params, tzname))

    def datetime_trunc_sql(
        self, lookup_type: str, sql: str, params: Any, tzname: str | None
    ) -> Expression:
        return self._part(patterns.DATETIMES, lookup_type, self._local(sql, params, tzname))

    def datetime_cast_date_sql(self, sql: str, params: Any, tzname: str | None) -> Expression:
        return fill("date({0})", self._local(sql, params, tzname))

    def datetime_cast_time_sql(self, sql: str, params: Any, tzname: str | None) -> Expression:
        fraction = fill(patterns.FRACTION, (sql, params))
        return fill("(time({0}) || {1})", self._local(sql, params, tzname), fraction)

    def combine_duration_expression(self, connector: str, sub_expressions: list[str]) -> str:
        """Return the SQL that multiplies or divides a duration. Addition and subtraction are
        handled by our compiler instead, because it knows the types of both operands."""
        if connector not in ("*", "/"):
            raise DatabaseError(f"Invalid connector for timedelta: {connector}.")
        return f" * 1.0 {connector} ".join(sub_expressions)

    def subtract_temporals(self, internal_type: str, lhs: Any, rhs: Any) -> Expression:
        return fill("({0} - {1})", *(fill(patterns.MICROSECONDS, side) for side in (lhs, rhs)))

    def _quote_params_for_last_executed_query(self, params: Iterable[Any]) -> tuple[str, ...]:
        """Quote the parameters for Django's query log without a request. Django's own backend has
        the database quote each value."""
        return tuple(map(self._quoted, params))

    def _quoted(self, value: Any) -> str:
        try:
            return self.connection.SchemaEditorClass.quote_value(None, value)
        except ValueError:
            return repr(value)

    def _references_graph(self, table_name: str) -> list[str]:
        """Return this table and all tables that refer to it, directly or indirectly."""
        with self.connection.cursor() as cursor:
            return [name for (name,) in cursor.execute(_REFERRING, [table_name]).fetchall()]
