"""Connects Django's backend for SQLite with our DB-API module.

Outside of ``atomic`` each statement commits by itself. ``atomic`` is a real transaction, with
savepoints. If others have changed what it has seen, its end raises ``OperationalError``, and it has
to be run again. Foreign keys are not enforced by the database, but Django deletes dependent rows by
itself.
"""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

from collections.abc import Iterable, Mapping
from decimal import Decimal
from itertools import tee
from typing import Any, ClassVar, Final

from django.core.exceptions import ImproperlyConfigured
from django.db import InterfaceError
from django.db.backends.sqlite3 import base as sqlite
from django.db.backends.sqlite3.features import DatabaseFeatures as SQLiteFeatures
from django.db.backends.sqlite3.introspection import DatabaseIntrospection as SQLiteIntrospection
from django.db.backends.utils import debug_transaction
from django.utils.dateparse import parse_date, parse_datetime, parse_time

from runtime.client import dbapi
from runtime.client.calls import OWN_TABLES
from runtime.client.django.creation import DatabaseCreation
from runtime.client.django.operations import DatabaseOperations

_PARSERS: Final = {
    "date": parse_date,
    "time": parse_time,
    "datetime": parse_datetime,
    "timestamp": parse_datetime,
}


class _Cursor(dbapi.Cursor):
    """Takes parameters in Django's form, ``%s``."""

    def execute(self, operation: str, parameters: Any = None) -> _Cursor:
        if parameters is None:
            return super().execute(operation)
        return super().execute(_converted(operation, parameters), _plain(parameters))

    def executemany(self, operation: str, seq_of_parameters: Iterable[Any]) -> _Cursor:
        peeked, every = tee(seq_of_parameters)
        return super().executemany(_converted(operation, next(peeked, ())), map(_plain, every))

    def fetchmany(self, size: int | None = None) -> list[Any]:
        """As in Django's own backend, columns that are declared as times give such objects."""
        rows = super().fetchmany(size)
        parsers = [_PARSERS.get(str(column[1]).lower()) for column in self.description or ()]
        if not any(parsers):
            return rows
        return [tuple(map(_parsed, parsers, row)) for row in rows]


def _parsed(parse: Any, value: Any) -> Any:
    return (parse(value) or value) if parse and isinstance(value, str) else value


def _converted(operation: str, parameters: Any) -> str:
    names = list(parameters) if isinstance(parameters, Mapping) else None
    convert: Any = sqlite.SQLiteCursorWrapper.convert_query
    return convert(None, operation, param_names=names)


def _plain(parameters: Any) -> Any:
    if isinstance(parameters, Mapping):
        return {name: _value(value) for name, value in parameters.items()}
    return [_value(value) for value in parameters]


def _value(value: Any) -> Any:
    return str(value) if isinstance(value, Decimal) else value


class DatabaseFeatures(SQLiteFeatures):
    can_defer_constraint_checks = False
    can_clone_databases = False
    closed_cursor_error_class = InterfaceError
    test_db_allows_multiple_connections = True


class DatabaseIntrospection(SQLiteIntrospection):
    def get_table_list(self, cursor: Any) -> list[Any]:
        """Without the gateway's own tables, which no client may name."""
        tables = super().get_table_list(cursor)
        return [table for table in tables if not table.name.startswith(OWN_TABLES)]


class DatabaseWrapper(sqlite.DatabaseWrapper):
    display_name = "Torpor"
    Database = dbapi
    features_class = DatabaseFeatures
    introspection_class = DatabaseIntrospection
    ops_class = DatabaseOperations
    creation_class = DatabaseCreation

    operators: ClassVar[dict[str, str]] = {
        kind: sql for kind, sql in sqlite.DatabaseWrapper.operators.items() if "REGEXP" not in sql
    }

    def get_connection_params(self) -> dict[str, Any]:
        name = self.settings_dict["NAME"]
        if not name:
            raise ImproperlyConfigured("NAME is the address: torpor://KEY@HOST:PORT/APP/DATABASE")
        return {"dsn": str(name), "autocommit": True} | self.settings_dict["OPTIONS"]

    def get_new_connection(self, conn_params: dict[str, Any]) -> Any:
        return dbapi.connect(**conn_params)

    def create_cursor(self, name: str | None = None) -> Any:
        return _Cursor(self.connection)

    def _set_autocommit(self, autocommit: bool) -> None:
        with self.wrap_database_errors:
            self.connection.autocommit = autocommit

    def _start_transaction_under_autocommit(self) -> None:
        with debug_transaction(self, "BEGIN"):
            self._set_autocommit(False)

    def disable_constraint_checking(self) -> bool:
        """The database never checks them."""
        return True

    def enable_constraint_checking(self) -> None:
        """See :meth:`disable_constraint_checking`."""

    def is_usable(self) -> bool:
        try:
            self.connection.cursor().execute("SELECT 1")
        except dbapi.Error:
            return False
        return True

    def is_in_memory_db(self) -> bool:
        return False
