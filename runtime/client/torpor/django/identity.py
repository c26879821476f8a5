"""Tells a tenant from an earlier one of the same name, whose signatures and cached values it must
not accept.

A tenant's *identity* is the id that its database had when it became a tenant. A request for that id
would cost each page a round trip, so the database stores it in a view, which the page cache can
read. The view also has the database's name, because a fork copies it.

The tenants that a project had before it got these views keep an empty identity, so that their
signatures stay valid. The template gets its view after all of them, and so marks the point from
which a database without a view, such as an import, is a new tenant.
"""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

from typing import Any, Final

from torpor import dbapi

VIEW: Final = "torpor_tenant"


def read(connection: Any, tenant: str) -> str:
    """Return a tenant's identity. Raises :class:`torpor.dbapi.Error` and
    :class:`torpor.TorporError`."""
    stored_for, identity = _stored(connection, tenant)
    database = connection.database_of(tenant)
    if stored_for == database:
        return identity
    if not stored_for and not _template_has_view(connection):
        return ""
    return connection.torpor.database(database).info().id


def is_missing(error: dbapi.Error) -> bool:
    return error.problem is not None and error.problem.type == "no-such-database"


def _template_has_view(connection: Any) -> bool:
    try:
        stored_for, _ = _stored(connection, template_of(connection))
    except dbapi.Error as error:
        if not is_missing(error):
            raise
        return False
    return bool(stored_for)


def template_of(connection: Any) -> str:
    """Return the name to pass to :func:`tenant` in order to reach the template, the database of
    which new tenants are forks."""
    return "template" if connection.database_of("") else f"{connection.address.database}-template"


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
    stored_for, _ = _stored(connection, tenant)
    if stored_for != connection.database_of(tenant):
        store(connection, tenant, read(connection, tenant))
