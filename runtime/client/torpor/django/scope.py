"""Which tenant the running code works for.

The tenant is a context variable, so each thread and each asynchronous task has its own, and
``sync_to_async`` passes it on. A tenant is not another alias, because ``transaction.atomic()``
would then cover ``default`` and roll back nothing. The alias itself leads to another database.
"""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

from collections.abc import Generator, Iterator, MutableMapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

from attrs import Factory, frozen
from django.apps import apps
from django.core.cache.backends.base import default_key_func
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.transaction import TransactionManagementError

from torpor.calls import NAME, NAME_RULE


@frozen
class _Scope:
    tenants: dict[str, str]
    """The tenant of each alias that has one."""
    caches: dict[str, dict[Any, Any]] = Factory(dict)


_OUTSIDE: Final = _Scope({})
_scope: Final = ContextVar("torpor.django.scope", default=_OUTSIDE)


@contextmanager
def tenant(name: str, *, using: str = DEFAULT_DB_ALIAS) -> Generator[None]:
    """Within this block, the alias ``using`` leads to the database ``name``. This sends nothing.

    A query goes to the tenant that is current when it runs. So evaluate a ``QuerySet`` inside the
    block, and enter the block again in a thread that you start.

    Raises:
        ValueError: The name is not that of a database.
        TransactionManagementError: A transaction of another tenant is open.
    """
    if not NAME.fullmatch(name):
        raise ValueError(f"the tenant {name[:64]!r} is not valid: {NAME_RULE}")
    connection = connections[using]
    if not hasattr(connection, "database_of"):
        raise ValueError(f'the ENGINE of the database {using!r} is not "torpor.django"')
    if connection.in_atomic_block and connection.database_of(name) != connection.connected_to:
        raise in_transaction()
    _separate_caches()
    token = _scope.set(_Scope(_scope.get().tenants | {using: name}))
    try:
        yield
    finally:
        _scope.reset(token)


def current_tenant(using: str = DEFAULT_DB_ALIAS) -> str | None:
    """Return the name of the innermost :func:`tenant`, or None outside of one."""
    return _scope.get().tenants.get(using)


def in_transaction() -> TransactionManagementError:
    return TransactionManagementError(
        "a transaction cannot span two databases: enter tenant() before atomic(). In a test, use "
        "TransactionTestCase"
    )


def cache_key(key: str, key_prefix: str, version: int) -> str:
    """A ``KEY_FUNCTION`` for ``CACHES``, which keeps the entries of tenants apart."""
    return f"{current_tenant() or ''}:{default_key_func(key, key_prefix, version)}"


class _ScopedCache(MutableMapping[Any, Any]):
    """A cache that each :func:`tenant` block has for itself, and that ends with the block."""

    def __init__(self, name: str) -> None:
        self._name = name

    @property
    def _entries(self) -> dict[Any, Any]:
        return _scope.get().caches.setdefault(self._name, {})

    def __getitem__(self, key: Any) -> Any:
        return self._entries[key]

    def __setitem__(self, key: Any, value: Any) -> None:
        self._entries[key] = value

    def __delitem__(self, key: Any) -> None:
        del self._entries[key]

    def __iter__(self) -> Iterator[Any]:
        return iter(self._entries)

    def __len__(self) -> int:
        return len(self._entries)


_CONTENT_TYPES: Final = _ScopedCache("content types")
_SITES: Final = _ScopedCache("sites")


def _separate_caches() -> None:
    """Replace the two caches in which Django keeps rows for the whole process. A content type may
    have another id in each tenant, so a permission or a generic relation would get the wrong model.

    Django sometimes builds these caches anew, so this is repeated for each block."""
    if apps.is_installed("django.contrib.contenttypes"):
        model: Any = apps.get_model("contenttypes", "ContentType")
        for manager in (*model._meta.managers, *model._meta.local_managers):
            manager._cache = _CONTENT_TYPES
    if apps.is_installed("django.contrib.sites"):
        from django.contrib.sites import models

        models.SITE_CACHE = _SITES
