"""Tells a tenant from an earlier one of the same name, whose signatures and cached values it must
not accept.

A tenant's *identity* is the id that its database had when it became a tenant. A request for that id
would cost each page a round trip, so the database stores it in a view, which the page cache can
read. The view also has the database's name, because a fork copies it.
"""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

from typing import Any, Final

from torpor import dbapi

VIEW: Final = "torpor_tenant"


def read(connection: Any, tenant: str) -> str:
    """Return a tenant's identity. It is empty if the tenant is older than its view, so that its
    signatures stay valid. Raises :class:`torpor.dbapi.Error` and :class:`torpor.TorporError`."""
    stored_for, identity = _stored(connection, tenant)
    database = connection.database_of(tenant)
    if stored_for in ("", database):
        return identity
    return connection.torpor.database(database).info().id


def _stored(connection: Any, tenant: str) -> tuple[str, str]:
    """Return the name and the identity in a tenant's view, or empty texts if it has none."""
    try:
        return connection.read_tenant(tenant, f"SELECT name, id FROM {VIEW}")  # noqa: S608
    except dbapi.OperationalError as error:
        if f"no such table: {VIEW}" not in str(error):
            raise
        return "", ""


def store(connection: Any, tenant: str, identity: str) -> None:
    """Write a tenant's view. Names and ids contain no quotes, so they can stand in the SQL."""
    name = connection.database_of(tenant)
    create = f"CREATE VIEW {VIEW} (name, id) AS SELECT '{name}', '{identity}'"
    statements = [f"DROP VIEW IF EXISTS {VIEW}", create]
    connection.torpor.database(name).transaction(statements, idempotency_key=True)


def store_if_missing(connection: Any, tenant: str) -> None:
    """Give a view of its own to a tenant that ``create_tenant`` has not made."""
    database = connection.torpor.database(connection.database_of(tenant))
    stored_for, _ = _stored(connection, tenant)
    if stored_for != database.name:
        has_no_past = bool(stored_for) or not database.schema().tables
        store(connection, tenant, database.info().id if has_no_past else "")
