"""Django's SQL compilers. They emit the SQL of ``patterns`` in place of the functions that Django
implements in Python, and take the write lock for ``select_for_update``."""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

from typing import Any

from django.core.exceptions import FieldError
from django.db.models.expressions import CombinedExpression, DurationExpression, Func
from django.db.models.sql import compiler

from torpor.django import patterns
from torpor.django.patterns import Expression, fill


def _type_of(node: Any) -> str:
    try:
        return node.output_field.get_internal_type()
    except FieldError:
        return ""


def _is_sum(node: Any) -> bool:
    """Whether the expression adds a duration to a date or a time, or subtracts a duration from
    one."""
    return isinstance(node, DurationExpression) and node.connector in (node.ADD, node.SUB)


def _yields_date(node: Any) -> bool:
    """Whether the expression is a date, or a sum that contains a date. Django's own backend returns
    a date for those."""
    if _is_sum(node):
        return _yields_date(node.lhs) or _yields_date(node.rhs)
    return _type_of(node) == "DateField"


class SQLCompiler(compiler.SQLCompiler):
    def execute_sql(self, *args: Any, **options: Any) -> Any:
        if not self.query.select_for_update:
            return super().execute_sql(*args, **options)
        with self.connection.execute_wrapper(self._with_lock):
            return super().execute_sql(*args, **options)

    def _with_lock(self, execute: Any, sql: str, params: Any, many: bool, context: Any) -> Any:
        nowait = self.query.select_for_update_nowait
        context["cursor"].cursor.for_update = "nowait" if nowait else "wait"
        return execute(sql, params, many, context)

    def compile(self, node: Any) -> Any:
        if isinstance(node, Func) and node.function in patterns.FUNCTIONS:
            pattern = patterns.FUNCTIONS[node.function]
        elif isinstance(node, Func) and node.function == "ANY_VALUE":
            return node.as_sql(self, self.connection, function="MIN")
        elif isinstance(node, CombinedExpression) and node.connector == node.BITXOR:
            pattern = patterns.XOR
        elif _is_sum(node):
            dates = _yields_date(node)
            return fill(
                patterns.DAY if dates else patterns.MOMENT, self._to_microseconds(node, dates)
            )
        else:
            return super().compile(node)
        # A decimal needs a cast, because it is compared with numbers that arrive as text.
        if _type_of(node) == "DecimalField":
            pattern = f"CAST({pattern} AS NUMERIC)"
        return fill(pattern, *map(self.compile, node.get_source_expressions()))

    def _to_microseconds(self, node: Any, dates: bool) -> Expression:
        """Compile an expression to its value in microseconds. If a duration is added to a date,
        only its whole days count."""
        if _is_sum(node):
            sides = (self._to_microseconds(side, dates) for side in (node.lhs, node.rhs))
            return fill(f"{{0}} {node.connector} {{1}}", *sides)
        if _type_of(node) not in ("DurationField", "IntegerField"):
            return fill(patterns.MICROSECONDS, self.compile(node))
        return fill(patterns.WHOLE_DAYS if dates else "CAST({0} AS INTEGER)", self.compile(node))


class SQLInsertCompiler(compiler.SQLInsertCompiler, SQLCompiler):
    pass


class SQLDeleteCompiler(compiler.SQLDeleteCompiler, SQLCompiler):
    pass


class SQLUpdateCompiler(compiler.SQLUpdateCompiler, SQLCompiler):
    pass


class SQLAggregateCompiler(compiler.SQLAggregateCompiler, SQLCompiler):
    pass
