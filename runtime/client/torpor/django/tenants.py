"""Creates, lists and drops tenants.

The tenants are the databases whose names match the setting ``TORPOR_TENANTS``, such as ``t-*``. A
new one is a fork of the *template*, an empty database that ``migrate_tenants`` keeps current. So it
appears with all its tables at once, and with the rows that signals create, such as permissions.
"""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

from collections.abc import Callable
from fnmatch import fnmatchcase
from typing import Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections

from torpor import dbapi
from torpor.calls import NAME, NAME_RULE
from torpor.django import identity
from torpor.django.identity import is_missing, template_of
from torpor.django.scope import NO_PATTERN, database_ids, forget_identities, tenant
from torpor.errors import NoSuchDatabase, TorporError


def create_tenant(
    name: str, *, setup: Callable[[], object] | None = None, using: str = DEFAULT_DB_ALIAS
) -> None:
    """Create a tenant's database with all its tables. If several callers create the same tenant,
    only one succeeds.

    ``setup`` is called inside the new tenant, to create its first rows. If that or the creation
    fails, the tenant is dropped, so that its name is free again. That needs a key of scope
    ``admin``.

    Raises:
        ValueError: The name is not valid, or does not match ``TORPOR_TENANTS``.
        ImproperlyConfigured: ``TORPOR_TENANTS`` is not set, or the template does not exist yet.
        torpor.Conflict: The tenant exists.
        torpor.TorporError: Any other failure of the cluster.
    """
    connection = _connection_for_tenant(name, using)
    template = connection.database_of(template_of(connection))
    client = connection.torpor
    try:
        # The template is empty, so a web request need not wait as long as for a large fork.
        fork = client.database(template).fork(connection.database_of(name), timeout=client.timeout)
    except NoSuchDatabase:
        raise ImproperlyConfigured(
            f"the database {template} does not exist: run `manage.py migrate_tenants` first"
        ) from None
    forget_identities()
    database_ids().pop((using, name), None)  # A job may replace its own tenant.
    try:
        identity.store_new(connection, name, fork.id)
        if setup is not None:
            with tenant(name, using=using):
                setup()
    except BaseException as error:
        try:
            client.database(connection.database_of(name)).drop(id=fork.id)
        except TorporError as failure:
            error.add_note(f"The tenant {name} could not be dropped again: {failure}")
        raise


def drop_tenant(name: str, *, using: str = DEFAULT_DB_ALIAS) -> None:
    """Drop a tenant. That needs a key of scope ``admin``, and ``torpor undrop`` undoes it.

    Raises:
        ValueError: As for :func:`create_tenant`.
        torpor.NoSuchDatabase: There is no such tenant.
    """
    connection = _connection_for_tenant(name, using)
    connection.torpor.database(connection.database_of(name)).drop()


def list_tenants(*, using: str = DEFAULT_DB_ALIAS) -> list[str]:
    """Return the names of all tenants, in ascending order. This wakes none of them."""
    connection = _connection(using)
    prefix = connection.database_of("")
    databases = connection.torpor.list(prefix=prefix + _pattern().partition("*")[0])
    names = (database.removeprefix(prefix) for database in databases)
    return [name for name in names if is_tenant(name, connection)]


def exists(name: str, *, using: str = DEFAULT_DB_ALIAS) -> bool:
    """Return whether a tenant of this name exists. An invalid name returns False, and raises no
    error. This wakes no database."""
    connection = _connection(using)
    if not is_tenant(name, connection):
        return False
    try:
        connection.torpor.database(connection.database_of(name)).info()
    except NoSuchDatabase:
        return False
    return True


def identity_for_page(name: str) -> identity.Identity | dbapi.Error:
    """Return the identity of a tenant of the default alias, or the error of its read. That read
    gets the page cache's lease, which the page's first query would otherwise have to request.
    Raises LookupError if there is no such tenant."""
    connection = _connection(DEFAULT_DB_ALIAS)
    if is_tenant(name, connection):
        try:
            return identity.read(connection, name)
        except dbapi.Error as error:
            # After another error the view still runs, because it may need no query.
            if not is_missing(error) and exists(name):
                return error
    raise LookupError(name)


def _connection(using: str) -> Any:
    """Return the connection of the alias ``using``, after opening a cursor. That makes Django raise
    an error in a test that may not use this database. Such a test may still have the production
    settings, and could otherwise create or drop real tenants."""
    connection = connections[using]
    connection.cursor().close()
    return connection


def _pattern() -> str:
    if not (pattern := getattr(settings, "TORPOR_TENANTS", "")):
        raise ImproperlyConfigured(NO_PATTERN)
    return pattern


def is_tenant(name: str, connection: Any) -> bool:
    """Return whether this is a valid name for a tenant. The name may come from a web request, so
    the names of the template and of the project's own database are rejected."""
    database = connection.database_of(name)
    is_reserved = name == template_of(connection) or database == connection.address.database
    return fnmatchcase(name, _pattern()) and bool(NAME.fullmatch(database)) and not is_reserved


def _connection_for_tenant(name: str, using: str) -> Any:
    connection = _connection(using)
    if not is_tenant(name, connection):
        raise ValueError(
            f"{name[:64]!r} cannot be a tenant: it must match {_pattern()!r}, and {NAME_RULE}"
        )
    return connection
