"""Connects Django's backend for SQLite with our DB-API module.

Outside of ``atomic`` each statement commits by itself. Inside, a write raises ``OperationalError``
if what the block has read is no longer true, and the block has to be run again. If its first read
is ``select_for_update``, or with the option ``"transaction_mode": "IMMEDIATE"``, it waits instead.
"""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

import re
from collections.abc import Generator, Iterable, Mapping
from contextlib import contextmanager
from decimal import Decimal
from functools import lru_cache, partial
from itertools import tee
from typing import Any, Final

from django.core.exceptions import ImproperlyConfigured
from django.db.backends.sqlite3 import base as sqlite
from django.db.backends.sqlite3.features import DatabaseFeatures as SQLiteFeatures
from django.utils.dateparse import parse_date, parse_datetime, parse_time

from torpor import dbapi
from torpor.blocking import Client
from torpor.dbapi_errors import translated
from torpor.django import diagnosis, scope
from torpor.django.client import DatabaseClient
from torpor.django.creation import IS_TEST, DatabaseCreation
from torpor.django.identity import template_of
from torpor.django.operations import DatabaseOperations
from torpor.dsn import Dsn, parse_dsn
from torpor.errors import TorporError
from torpor.shared import SharedClient, trusting

_CONVERTERS: Final = {
    "bool": "1".__eq__,
    "date": parse_date,
    "time": parse_time,
    "datetime": parse_datetime,
    "timestamp": parse_datetime,
}


class _Cursor(dbapi.Cursor):
    """A cursor that takes parameters in Django's form, ``%s``. It converts values by the declared
    type of their column, as sqlite3 does with Django's converters."""

    _converters: tuple[Any, ...] = ()

    def execute(self, operation: str, parameters: Any = None) -> _Cursor:
        if parameters is None:
            super().execute(operation)
        else:
            super().execute(
                _with_sqlite_placeholders(operation, parameters), _adapt_parameters(parameters)
            )
        self._converters = _converters_of(self.description or ())
        return self

    def executemany(self, operation: str, seq_of_parameters: Iterable[Any]) -> _Cursor:
        peeked, all_parameters = tee(seq_of_parameters)
        return super().executemany(
            _with_sqlite_placeholders(operation, next(peeked, ())),
            map(_adapt_parameters, all_parameters),
        )

    def __next__(self) -> Any:
        row = super().__next__()
        if not self._converters:
            return row
        return tuple(map(_convert_result, self._converters, row, strict=True))


class _TenantCursor(_Cursor):
    """A cursor for a tenant's database. If a statement fails because the tenant does not exist or
    lacks a migration, the error's message says so."""

    def __init__(self, wrapper: DatabaseWrapper, tenant: str, connection: Any) -> None:
        super().__init__(connection)
        self._wrapper = wrapper
        self._tenant = tenant

    def execute(self, operation: str, parameters: Any = None) -> _Cursor:
        with self._explaining():
            return super().execute(operation, parameters)

    def executemany(self, operation: str, seq_of_parameters: Iterable[Any]) -> _Cursor:
        with self._explaining():
            return super().executemany(operation, seq_of_parameters)

    @contextmanager
    def _explaining(self) -> Generator[None]:
        try:
            yield
        except dbapi.DatabaseError as error:
            # Django builds its own exception from these arguments.
            error.args = (diagnosis.message_of(error, self._wrapper, self._tenant),)
            raise


@lru_cache(256)
def _converters_of(description: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return the converter or None for each column, or nothing if no column has one."""
    names = (re.split(r"[ (]", column[1])[0] for column in description)
    converters = tuple(map(_CONVERTERS.get, names))
    return converters if any(converters) else ()


def _convert_result(convert: Any, value: Any) -> Any:
    if convert is None or value is None:
        return value
    return convert(value.decode() if isinstance(value, bytes) else str(value))


def _with_sqlite_placeholders(operation: str, parameters: Any) -> str:
    names = list(parameters) if isinstance(parameters, Mapping) else None
    convert: Any = sqlite.SQLiteCursorWrapper.convert_query
    return convert(None, operation, param_names=names)


def _adapt_parameters(parameters: Any) -> Any:
    if isinstance(parameters, Mapping):
        return {name: _adapt_value(value) for name, value in parameters.items()}
    return [_adapt_value(value) for value in parameters]


def _adapt_value(value: Any) -> Any:
    return str(value) if isinstance(value, Decimal) else value


class DatabaseFeatures(SQLiteFeatures):
    can_clone_databases = True
    test_db_allows_multiple_connections = True
    # Django decides this by the version of this process's SQLite, which may be older.
    supports_aggregate_order_by_clause = True
    # This sets the size of bulk batches. Django 6 would use SQLite's limit of 32,766, with which a
    # batch of long texts can be too large for one request.
    max_query_params = 999  # pyright: ignore[reportAssignmentType]
    # Django's own backend implements these features as Python functions, which the server cannot
    # call.
    supports_bit_aggregations = False
    supports_uuid7_function = False  # pyright: ignore[reportAssignmentType]


class DatabaseWrapper(sqlite.DatabaseWrapper):
    display_name = "Torpor"
    Database = dbapi
    features_class = DatabaseFeatures
    ops_class = DatabaseOperations
    creation_class = DatabaseCreation
    client_class = DatabaseClient
    SchemaEditorClass = diagnosis.SchemaEditor

    connection: Any
    connected_to: str | None = None
    """The name of the database that ``connection`` is for."""
    checks_migrations = True
    """Whether an error such as "no such column" triggers a check for migrations that the tenant
    lacks, so that its message can name them."""
    ignores_blocks = False
    """Whether the connection also reaches a suspended tenant, if its key has the scope admin."""
    _tenant: str | None = None
    _database_id: str | None = None
    _torpor: Client | None = None
    _doubt: TorporError | None = None
    """The :attr:`dbapi.Connection.doubt` of the connection that was closed last, until the next
    statement. ``atomic`` closes its connection after a commit with an unknown outcome."""

    @property
    def address(self) -> Dsn:
        """The database's address from the setting ``NAME``, with the key from ``PASSWORD``. Raises
        ImproperlyConfigured if either is missing or malformed."""
        name = str(self.settings_dict["NAME"] or "@")
        # The key must not be in NAME, because Django's error reports hide only PASSWORD.
        if not self.settings_dict["PASSWORD"] or "@" in name:
            raise ImproperlyConfigured(
                "set NAME to torpor://HOST:PORT/APP/DATABASE, and PASSWORD to the key"
            )
        try:
            return parse_dsn(name, self.settings_dict["PASSWORD"])
        except ValueError as error:
            raise ImproperlyConfigured(str(error)) from None

    @property
    def torpor(self) -> Client:
        """The Torpor client for this alias's application, created on first use. By default it
        shares its HTTP connections with the whole process."""
        if self._torpor is None:
            address = self.address
            options = self.settings_dict["OPTIONS"]
            timeout = address.timeout or options.get("timeout", 40.0)
            factory = options.get("client_factory", SharedClient)
            try:
                extras: dict[str, Any] = {**trusting(address.ca)}
            except ValueError as error:
                raise ImproperlyConfigured(str(error)) from None
            if self.ignores_blocks:
                extras["ignore_blocks"] = True
            self._torpor = factory(
                address.app, address.peers, address.key, timeout=timeout, **extras
            )
        assert self._torpor is not None
        return self._torpor

    def database_of(self, tenant: str) -> str:
        """Return the name of a tenant's database. It equals the tenant's name, except in tests,
        where it is prefixed with the name of the test database."""
        return f"{self.address.database}--{tenant}" if self.settings_dict.get(IS_TEST) else tenant

    def current_database(self) -> str:
        """Return the name of the database to which a query would go now."""
        tenant = scope.current_tenant(self.alias)
        return self.address.database if tenant is None else self.database_of(tenant)

    def get_connection_params(self) -> dict[str, Any]:
        mode = self.address.transaction_mode
        # The base class reads transaction_mode and init_command.
        params = super().get_connection_params()
        for only_for_files in ("detect_types", "check_same_thread", "uri"):
            del params[only_for_files]
        self.transaction_mode = mode or self.transaction_mode
        del params["database"]
        dsn = self._dsn_of(self.current_database())
        return {"dsn": dsn, "autocommit": True, "foreign_keys": True} | params

    def _dsn_of(self, database: str) -> str:
        location, mark, options = str(self.settings_dict["NAME"]).partition("?")
        return f"{location.rpartition('/')[0]}/{database}{mark}{options}"

    def _database_id_of(self, tenant: str | None) -> str | None:
        return scope.database_ids().get((self.alias, tenant)) if tenant else None

    def read_tenant(self, tenant: str, sql: str) -> Any:
        """Return the first row of a read of a tenant's database. That has a connection of its own,
        so it is no part of a transaction or of a query log. Raises :class:`torpor.dbapi.Error`."""
        options = self.settings_dict["OPTIONS"]
        connection = dbapi.connect(
            self._dsn_of(self.database_of(tenant)),
            key=self.settings_dict["PASSWORD"],
            create=False,
            database_id=self._database_id_of(tenant),
            client_factory=lambda *_, **__: self.torpor,
            **{name: options[name] for name in ("cache", "consistency") if name in options},
        )
        connection.autocommit = True
        return connection.execute(sql).fetchone()

    def get_new_connection(self, conn_params: dict[str, Any]) -> Any:
        self._tenant = scope.current_tenant(self.alias)
        self.connected_to = self.current_database()
        self._database_id = self._database_id_of(self._tenant)
        conn_params = conn_params | {
            "client_factory": lambda *_, **__: self.torpor,
            "database_id": self._database_id,
        }
        # A delayed job or a migration must not recreate a dropped tenant, because the new database
        # would take the name that `torpor undrop` needs. The template database is exempt, because
        # its first migration creates it.
        if self._tenant not in (None, template_of(self)):
            conn_params["create"] = False
        # The key is not among the parameters, because error reports show local variables.
        try:
            connection = dbapi.connect(key=self.settings_dict["PASSWORD"], **conn_params)
        except dbapi.InterfaceError as error:
            # Django expects a DatabaseError for any wrong password, also for a malformed one.
            raise dbapi.OperationalError(str(error)) from None
        for command in filter(str.strip, self.init_commands):
            self._cursor_of(connection).execute(command)
        return connection

    def ensure_connection(self) -> None:
        """Reconnect if the current tenant has changed. Django calls this before each cursor and
        transaction.

        The check cannot be left to ``tenant()``: asynchronous code enters that in one thread, and
        its queries use the connection of another."""
        if self.connection is not None:
            tenant = scope.current_tenant(self.alias)
            if self.in_atomic_block or not self.autocommit or self.connection.in_transaction:
                if tenant != self._tenant:
                    raise scope.spanning_transaction_error()
            elif tenant != self._tenant or self._database_id_of(tenant) != self._database_id:
                # The old connection is not closed, because an iterator may still read from it.
                self.connection = None
        super().ensure_connection()

    def close(self) -> None:
        super().close()
        # Discard the client, because the settings may change before the next use, as in tests.
        client = self._torpor
        self._torpor = None
        if client is not None:
            client.disconnect()

    def _close(self) -> None:
        if self.connection is not None:
            self._doubt = self.connection.doubt or self._doubt
        super()._close()

    def _commit(self) -> None:
        if self._doubt is not None:
            with self.wrap_database_errors:
                raise translated(self._doubt) from self._doubt
        super()._commit()

    def create_cursor(self, name: str | None = None) -> Any:
        self._doubt = None
        return self._cursor_of(self.connection)

    def _cursor_of(self, connection: Any) -> Any:
        if self._tenant is None:
            return connection.cursor(_Cursor)
        return connection.cursor(partial(_TenantCursor, self, self._tenant))

    def _set_autocommit(self, autocommit: bool) -> None:
        with self.wrap_database_errors:
            self.connection.isolation_level = None if autocommit else self.transaction_mode or ""

    def _savepoint(self, sid: str) -> None:
        self.connection.begin()
        super()._savepoint(sid)

    def is_usable(self) -> bool:
        try:
            self.connection.execute("PRAGMA user_version")
        except dbapi.Error:
            return False
        return True

    def is_in_memory_db(self) -> bool:
        return False
