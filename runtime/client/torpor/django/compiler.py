"""Django's SQL compilers. They emit the SQL of ``patterns`` in place of the functions that Django
implements in Python."""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

from typing import Any

from django.core.exceptions import FieldError
from django.db.models.expressions import CombinedExpression, DurationExpression, Func
from django.db.models.sql import compiler

from torpor.django import patterns
from torpor.django.patterns import Expression, made


def _type_of(node: Any) -> str:
    try:
        return node.output_field.get_internal_type()
    except FieldError:
        return ""


def _is_sum(node: Any) -> bool:
    """Whether a duration is added to a date or a time, or taken from it."""
    return isinstance(node, DurationExpression) and node.connector in (node.ADD, node.SUB)


def _of_dates(node: Any) -> bool:
    """Whether the expression is a date, or a sum that contains a date. Django's own backend returns
    a date for those."""
    if _is_sum(node):
        return _of_dates(node.lhs) or _of_dates(node.rhs)
    return _type_of(node) == "DateField"


class SQLCompiler(compiler.SQLCompiler):
    def compile(self, node: Any) -> Any:
        if isinstance(node, Func) and node.function in patterns.FUNCTIONS:
            pattern = patterns.FUNCTIONS[node.function]
        elif isinstance(node, Func) and node.function == "ANY_VALUE":
            return node.as_sql(self, self.connection, function="MIN")
        elif isinstance(node, CombinedExpression) and node.connector == node.BITXOR:
            pattern = patterns.XOR
        elif _is_sum(node):
            dates = _of_dates(node)
            return made(patterns.DAY if dates else patterns.MOMENT, self._counted(node, dates))
        else:
            return super().compile(node)
        # A decimal needs a cast, because it is compared with numbers that arrive as text.
        if _type_of(node) == "DecimalField":
            pattern = f"CAST({pattern} AS NUMERIC)"
        return made(pattern, *map(self.compile, node.get_source_expressions()))

    def _counted(self, node: Any, dates: bool) -> Expression:
        """Compile an expression to its value in microseconds. If a duration is added to a date,
        only its whole days count."""
        if _is_sum(node):
            sides = (self._counted(side, dates) for side in (node.lhs, node.rhs))
            return made(f"{{0}} {node.connector} {{1}}", *sides)
        if _type_of(node) not in ("DurationField", "IntegerField"):
            return made(patterns.MICROSECONDS, self.compile(node))
        return made(patterns.WHOLE_DAYS if dates else "CAST({0} AS INTEGER)", self.compile(node))


class SQLInsertCompiler(compiler.SQLInsertCompiler, SQLCompiler):
    pass


class SQLDeleteCompiler(compiler.SQLDeleteCompiler, SQLCompiler):
    pass


class SQLUpdateCompiler(compiler.SQLUpdateCompiler, SQLCompiler):
    pass


class SQLAggregateCompiler(compiler.SQLAggregateCompiler, SQLCompiler):
    pass
