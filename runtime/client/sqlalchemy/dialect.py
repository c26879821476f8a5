"""SQLAlchemy's dialect for SQLite, on top of our DB-API module.

A database is SQLite, so the dialect's name is ``sqlite``, and everything made for SQLite works.
:mod:`runtime.client.dbapi` carries out the statements.

Transactions are serializable. A commit can fail because others have changed what the transaction
has seen. Then it raises :class:`sqlalchemy.exc.OperationalError`, and has to be run again. An
engine or a connection with the isolation level AUTOCOMMIT commits each statement by itself.

Unlike a SQLite file, a database has only the schema ``main`` and no temporary tables. Torpor's own
tables are not reflected.
"""

from __future__ import annotations

from typing import Any, Final, LiteralString, cast

from sqlalchemy import exc
from sqlalchemy.dialects.sqlite.base import SQLiteCompiler, SQLiteDialect
from sqlalchemy.engine import URL, Connection, reflection
from sqlalchemy.engine.interfaces import DBAPIModule

from runtime.client import dbapi
from runtime.client.calls import OWN_TABLES
from runtime.client.dsn import where

AUTOCOMMIT: Final = "AUTOCOMMIT"
SERIALIZABLE: Final = "SERIALIZABLE"


class _Compiler(SQLiteCompiler):
    def visit_empty_set_expr(self, element_types: Any, **kw: Any) -> LiteralString:
        """Write ``IN ()``, which SQLite allows. With a query in its place, rqlited's own parser
        would not recognize the RETURNING of the statement."""
        return ""

    def visit_floordiv_binary(self, binary: Any, operator: Any, **kw: Any) -> str:
        """Use CAST, because rqlited's SQLite has no FLOOR."""
        parent: Any = super()
        quotient: str = parent.visit_truediv_binary(binary, operator, **kw)
        return f"(CAST({quotient} AS INTEGER) - (({quotient}) < CAST({quotient} AS INTEGER)))"


class TorporDialect(SQLiteDialect):
    driver = "torpor"
    statement_compiler = _Compiler
    supports_statement_cache = True
    returns_native_bytes = True
    default_paramstyle = "qmark"

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._default = SERIALIZABLE

    @classmethod
    def import_dbapi(cls) -> DBAPIModule:
        return cast("DBAPIModule", dbapi)

    def create_connect_args(self, url: URL) -> tuple[list[Any], dict[str, Any]]:
        """Raises ArgumentError."""
        options = [
            (name, value) for name, values in url.normalized_query.items() for value in values
        ]
        try:
            found = where(url.username or "", url.host, url.port, url.database or "", options)
        except ValueError as error:
            raise exc.ArgumentError(str(error)) from None
        self._default = AUTOCOMMIT if found.autocommit else SERIALIZABLE
        given = {
            "app": found.app,
            "database": found.database,
            "key": found.key,
            "peers": found.peers,
        }
        given |= {"autocommit": bool(found.autocommit)}
        given |= {} if found.timeout is None else {"timeout": found.timeout}
        given |= {} if found.consistency is None else {"consistency": found.consistency}
        return [], given

    # Transactions.

    def get_default_isolation_level(self, dbapi_conn: Any) -> Any:
        return self._default

    def get_isolation_level_values(self, dbapi_connection: Any) -> list[Any]:
        return [SERIALIZABLE, AUTOCOMMIT]

    def get_isolation_level(self, dbapi_connection: Any) -> Any:
        return AUTOCOMMIT if dbapi_connection.autocommit else SERIALIZABLE

    def set_isolation_level(self, dbapi_connection: Any, level: Any) -> None:
        dbapi_connection.autocommit = level == AUTOCOMMIT

    def detect_autocommit_setting(self, dbapi_conn: Any) -> bool:
        return bool(dbapi_conn.autocommit)

    def do_ping(self, dbapi_connection: Any) -> bool:
        """Its statement must not begin the program's transaction, which would be older then."""
        alive = super().do_ping(dbapi_connection)
        dbapi_connection.rollback()
        return alive

    def is_disconnect(self, e: Any, connection: Any, cursor: Any) -> bool:
        """Always False: if its transaction is lost, the connection can begin another one."""
        return False

    # Reflection.

    def _get_server_version_info(self, connection: Connection) -> tuple[int, ...]:
        version = cast("str", connection.exec_driver_sql("SELECT sqlite_version()").scalar())
        return tuple(map(int, version.split(".")))

    @reflection.cache
    def get_schema_names(self, connection: Connection, **kw: Any) -> list[str]:
        return ["main"]

    @reflection.cache
    def get_table_names(
        self,
        connection: Connection,
        schema: str | None = None,
        sqlite_include_internal: bool = False,
        **kw: Any,
    ) -> list[str]:
        parent: Any = super()
        names: list[str] = parent.get_table_names(connection, schema, sqlite_include_internal, **kw)
        return [name for name in names if not name.startswith(OWN_TABLES)]

    @reflection.cache
    def get_temp_table_names(
        self, connection: Connection, sqlite_include_internal: bool = False, **kw: Any
    ) -> list[str]:
        return []

    @reflection.cache
    def get_temp_view_names(
        self, connection: Connection, sqlite_include_internal: bool = False, **kw: Any
    ) -> list[str]:
        return []

    def _get_table_pragma(
        self, connection: Connection, pragma: str, table_name: str, schema: str | None = None
    ) -> list[Any]:
        """Use the pragma's table-valued form, and read ``sqlite_schema`` in the same statement.
        rqlited keeps several connections, and a pragma alone does not notice that the schema has
        changed since its connection last read it."""
        if schema not in (None, "main"):
            return []
        seen = "(SELECT count(*) FROM sqlite_schema) >= 0"
        # Only SQLAlchemy's own pragmas get here, and the table's name is an argument.
        sql = f"SELECT told.* FROM pragma_{pragma}(?) AS told WHERE {seen}"  # noqa: S608
        return list(connection.exec_driver_sql(sql, (table_name,)).fetchall())

    def _get_table_sql(
        self, connection: Connection, table_name: str, schema: str | None = None, **kw: Any
    ) -> Any:
        parent: Any = super()
        return parent._get_table_sql(connection, table_name, schema or "main", **kw)
