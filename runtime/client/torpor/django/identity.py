"""Tells a tenant from an earlier one of the same name, whose signatures, cached values, files
and jobs it must not get.

A tenant's *identity* is the id that its database had when it became a tenant. A request for that id
would cost each page a round trip, so the database stores it in a view, which the page cache can
read. The view also has the database's name, because a fork copies it. A third column has the
folders whose files the tenant has inherited.

The tenants that a project had before it got these views keep an empty identity, so that their
signatures stay valid. The template gets its view after all of them, and so marks the point from
which a database without a view, such as an import, is a new tenant.
"""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

from hashlib import sha256
from typing import Any, Final

from attrs import frozen

from torpor import dbapi

VIEW: Final = "torpor_tenant"
FOLDERS: Final = "_tenants"
"""The folder of each file storage that has the folders of all tenants."""
ROOT: Final = "."
"""The top of a file storage, where all tenants kept their files before they had folders."""


@frozen
class Identity:
    database: str
    id: str
    sources: tuple[str, ...] = ()
    """The folders of the databases of which this one is a fork, the nearest first. The last is
    ``ROOT`` if the tenant, or its source, is older than the folders."""
    needs_view: bool = False
    """Whether the database has no view yet, or still has that of its source."""

    @property
    def folder(self) -> str:
        """The tenant's folder. The name is part of the hash because the id may be empty."""
        digest = sha256(f"{self.database}#{self.id}".encode()).hexdigest()
        return f"{FOLDERS}/{digest[:20]}"


def read(connection: Any, tenant: str) -> Identity:
    """Return a tenant's identity. Raises :class:`torpor.dbapi.Error` and
    :class:`torpor.TorporError`."""
    stored = _stored(connection, tenant)
    database = connection.database_of(tenant)
    if stored and stored.database == database:
        return stored
    if not stored and not _template_has_view(connection):
        # The template must not get its view before all tenants have theirs.
        return Identity(database, "", (ROOT,), needs_view=tenant != template_of(connection))
    database_id = connection.torpor.database(database).info().id
    sources = _inherited(connection, stored) if stored else ()
    return Identity(database, database_id, sources, needs_view=True)


def _inherited(connection: Any, source: Identity) -> tuple[str, ...]:
    # A new tenant does not inherit ROOT, which may have files of an earlier one of its name.
    if source.database == connection.database_of(template_of(connection)):
        return (source.folder,)
    return (source.folder, *source.sources)


def is_missing(error: dbapi.Error) -> bool:
    return error.problem is not None and error.problem.type == "no-such-database"


def _template_has_view(connection: Any) -> bool:
    try:
        return _stored(connection, template_of(connection)) is not None
    except dbapi.Error as error:
        if not is_missing(error):
            raise
        return False


def template_of(connection: Any) -> str:
    """Return the name to pass to :func:`tenant` in order to reach the template, the database of
    which new tenants are forks."""
    return "template" if connection.database_of("") else f"{connection.address.database}-template"


def _stored(connection: Any, tenant: str) -> Identity | None:
    """Return what a tenant's view says, or None if it has none."""
    try:
        row = connection.read_tenant(tenant, f"SELECT * FROM {VIEW}")  # noqa: S608
    except dbapi.OperationalError as error:
        if f"no such table: {VIEW}" not in str(error):
            raise
        return None
    sources = row[2] if len(row) > 2 else ROOT  # A view without sources is older than the folders.
    return Identity(row[0], row[1], tuple(sources.split()))


def _statements(own: Identity) -> list[str]:
    """Return the SQL that writes a view. Names, ids and folders contain no quotes."""
    values = f"'{own.database}', '{own.id}', '{' '.join(own.sources)}'"
    create = f"CREATE VIEW {VIEW} (name, id, sources) AS SELECT {values}"
    return [f"DROP VIEW IF EXISTS {VIEW}", create]


def _store(connection: Any, own: Identity) -> None:
    connection.torpor.database(own.database).transaction(_statements(own), idempotency_key=True)


def store_new(connection: Any, tenant: str, database_id: str) -> None:
    """Write the view of a tenant that has just been forked from the template."""
    without_view = Identity(connection.database_of(template_of(connection)), "")
    sources = _inherited(connection, _stored(connection, tenant) or without_view)
    _store(connection, Identity(connection.database_of(tenant), database_id, sources))


def store_if_missing(connection: Any, tenant: str) -> None:
    """Give a view of its own to a tenant that ``create_tenant`` has not made."""
    stored = _stored(connection, tenant)
    if not stored or stored.database != connection.database_of(tenant):
        _store(connection, read(connection, tenant))


def store_in_block(connection: Any, own: Identity) -> None:
    """Write the current tenant's view through Django's own connection. Another one would wait for
    the write lock of the caller's ``atomic`` block."""
    with connection.cursor() as cursor:
        for statement in _statements(own):
            cursor.execute(statement)
