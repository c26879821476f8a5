"""Tracks the current tenant of the running code.

The tenant is a context variable, so each thread and each asynchronous task has its own, and
``sync_to_async`` passes it on. A tenant is not another alias, because ``transaction.atomic()``
would then cover ``default`` and roll back nothing. Instead, the same alias of ``DATABASES`` leads
to a different database in each tenant.
"""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

import inspect
from collections.abc import Generator, Iterable, Iterator, MutableMapping
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial, wraps
from types import FrameType
from typing import Any, Final

from attrs import Factory, frozen
from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, ProgrammingError, connections
from django.db.models import Model
from django.db.transaction import TransactionManagementError

from torpor import dbapi
from torpor.calls import NAME, NAME_RULE
from torpor.django import identity

Tenants = dict[str, str | None]
"""Maps each database alias for which ``tenant()`` was entered to the tenant's name. None stands for
no tenant, which means the database in the setting ``NAME``."""

NO_PATTERN: Final = 'set TORPOR_TENANTS to the pattern of the names of tenants, such as "t-*"'
_UNKNOWN_TENANT: Final = "?"
"""The placeholder for the tenant of a thread or process that was started inside a ``tenant()``
block and has not entered one itself, or of a job whose tenant is gone.
:func:`current_tenant` raises an error for it."""


@frozen
class _Scope:
    tenants: Tenants
    outer_import: FrameType | None = None
    """The stack frame of the import that was running when the ``tenant()`` block was entered, or
    None."""
    caches: dict[str, dict[Any, Any]] = Factory(dict)
    identities: dict[str, identity.Identity | dbapi.Error] = Factory(dict)
    """The identities of the tenants that the block has read, by alias."""
    database_ids: dict[tuple[str, str], str] = Factory(dict)
    """The only database that a tenant's name may reach, by alias and name. Inner blocks share this,
    because a job may enter its own tenant again."""
    rejected: set[str] = Factory(set)
    """The aliases whose tenant was requested in the block, although it is unknown."""


_OUTSIDE: Final = _Scope({})
_scope: Final = ContextVar("torpor.django.scope", default=_OUTSIDE)


@contextmanager
def tenant(name: str | None, *, using: str = DEFAULT_DB_ALIAS) -> Generator[None]:
    """Within this block, the alias ``using`` leads to the database ``name``. This sends nothing.

    With None, the block is outside any tenant, and uses the database in ``NAME``. The objects and
    QuerySets of a tenant raise ``django.db.ProgrammingError`` if they are used in another. Each
    tenant also has its own signatures and cache keys, whose first use reads the tenant. If the
    tenant does not exist, its queries raise ``django.db.OperationalError``, and none creates it.

    Raises:
        ImproperlyConfigured: ``"torpor.django"`` is not in ``INSTALLED_APPS``, or
            ``TORPOR_TENANTS`` is not set.
        ValueError: The name is not that of a database.
        TransactionManagementError: A transaction of another tenant is open.
    """
    if not apps.is_installed("torpor.django"):
        raise ImproperlyConfigured('add "torpor.django" to INSTALLED_APPS to keep tenants apart')
    config: Any = apps.get_app_config("torpor")
    if not config.has_tenants:
        raise ImproperlyConfigured(NO_PATTERN)
    if name is not None and not NAME.fullmatch(name):
        raise ValueError(f"the tenant {name[:64]!r} is not valid: {NAME_RULE}")
    connection = connections[using]
    if not hasattr(connection, "database_of"):
        raise ValueError(f'the ENGINE of the database {using!r} is not "torpor.django"')
    # tenant(None) is allowed inside a transaction, so that code can sign or cache a value outside
    # its tenant. The connection itself rejects a query in such a block.
    if (
        name
        and connection.in_atomic_block
        and connection.database_of(name) != connection.connected_to
    ):
        raise spanning_transaction_error()
    _separate_caches()
    outer = _scope.get()
    ids = outer.database_ids or {}  # The one outside all blocks has to stay empty.
    token = _scope.set(_Scope(outer.tenants | {using: name}, _running_import(), database_ids=ids))
    try:
        yield
    finally:
        _scope.reset(token)


def current_tenant(using: str = DEFAULT_DB_ALIAS) -> str | None:
    """Return the name of the innermost :func:`tenant`, or None outside of one.

    Raises:
        django.db.ProgrammingError: This thread was started inside a ``tenant()`` block, and has not
            entered one itself.
    """
    name = current_tenants().get(using)
    if name == _UNKNOWN_TENANT:
        _scope.get().rejected.add(using)
        raise ProgrammingError(
            "this thread or process was started inside a tenant, but has none itself: pass it "
            "current_tenant(), and enter tenant() there. In a job, its tenant is not available"
        )
    return name


def current_tenants() -> Tenants:
    return _scope.get().tenants


def origin_of(instance: Any) -> Tenants:
    """Return the alias from which a model instance was loaded or to which it was saved, with the
    tenant that it had then. The result is empty for any other value."""
    if isinstance(instance, Model) and (alias := vars(instance._state).get("db")):
        return {alias: getattr(instance._state, "_torpor_tenants", {}).get(alias)}
    return {}


def require_same_tenant(what: str, origin: str | None, current: str | None) -> None:
    if origin != current:
        raise ProgrammingError(
            f"this {what} belongs to tenant({origin!r}), but is used with tenant({current!r}): "
            "use it inside its own tenant, or query again in this one"
        )


def key_prefix() -> str:
    """Return the prefix that makes cache keys and signatures specific to the current tenants, such
    as ``default=t-acme#ID/``. It is empty outside of any tenant. Raises what
    :func:`torpor.django.identity.read` raises."""
    prefix = ""
    for alias in sorted(current_tenants()):
        if name := current_tenant(alias):
            own = _id_for_keys(alias, name)
            prefix += f"{alias}={name}#{own}/" if own else f"{alias}={name}/"
    return prefix


def _id_for_keys(alias: str, name: str) -> str:
    try:
        return identity_of(alias, name).id
    except dbapi.Error as error:
        if not identity.is_missing(error):
            raise
        return "missing"  # The block may yet create the tenant, so this is not kept.


def identity_of(alias: str, name: str) -> identity.Identity:
    """Return the identity of ``name``, the current tenant of ``alias``. Each block reads it once.
    Raises what :func:`torpor.django.identity.read` raises."""
    identities = _scope.get().identities
    if alias not in identities:
        identities[alias] = identity.read(connections[alias], name)
    if isinstance(own := identities[alias], dbapi.Error):
        raise own
    return own


def remember_identity(own: identity.Identity | dbapi.Error) -> None:
    """Give the current block the default alias's identity, or the error of its read. Another read
    would block the event loop of an asynchronous view, and with it all other tenants."""
    _scope.get().identities[DEFAULT_DB_ALIAS] = own


def forget_identities() -> None:
    _scope.get().identities.clear()


def database_ids() -> dict[tuple[str, str], str]:
    """Return the current block's :attr:`_Scope.database_ids`, which the caller may change."""
    return _scope.get().database_ids


def spanning_transaction_error() -> TransactionManagementError:
    return TransactionManagementError(
        "a transaction cannot span two databases: enter tenant() before atomic(). In a test, use "
        "TransactionTestCase"
    )


def is_importing() -> bool:
    """Return whether the caller runs as part of a module import that began inside the current
    ``tenant()`` block."""
    return _running_import() not in (None, _scope.get().outer_import)


def _running_import() -> FrameType | None:
    frame = inspect.currentframe()
    while frame is not None and frame.f_code.co_filename != "<frozen importlib._bootstrap>":
        frame = frame.f_back
    return frame


def start_thread(start: Any, thread: Any) -> None:
    """Wrap ``Thread.start``, so that a thread which is started inside a tenant must enter
    ``tenant()`` before it queries.

    Otherwise it would silently use the database in ``NAME``. The thread cannot inherit the tenant,
    because it may be a pool's worker that later serves other tenants."""
    if unknown := _unknown_tenants():
        thread.run = partial(_run_in, _Scope(unknown), thread.run)
    start(thread)


def after_fork() -> None:
    """Make a process that was forked inside a tenant enter ``tenant()`` before it queries. It must
    not inherit the tenant, because a pool forks its workers at its first job and reuses them for
    others."""
    if unknown := _unknown_tenants():
        _scope.set(_Scope(unknown))


def _unknown_tenants() -> Tenants:
    return {alias: _UNKNOWN_TENANT for alias, name in current_tenants().items() if name}


def submit_job(submit: Any, pool: Any, job: Any, /, *args: Any, **options: Any) -> Any:
    """Wrap ``ThreadPoolExecutor.submit``, so that each job runs in the tenant that submits it."""
    return submit(pool, partial(_run_in, _scope.get(), job), *args, **options)


def on_commit(register: Any, connection: Any, func: Any, *args: Any, **options: Any) -> None:
    """Wrap ``on_commit``, so that a callback runs in the tenant that registers it. The transaction
    of another alias may end only after that tenant's block."""
    if current_tenants():
        func = wraps(func)(partial(_run_in, _scope.get(), func))
    register(connection, func, *args, **options)


@contextmanager
def without_database(aliases: Iterable[str]) -> Generator[set[str]]:
    """Within this block, these aliases lead to no database, not even to that in ``NAME``. Yields a
    set that gets each alias whose tenant is requested, even if the error is caught."""
    token = _scope.set(_Scope(dict.fromkeys(aliases, _UNKNOWN_TENANT)))
    try:
        yield _scope.get().rejected
    finally:
        _scope.reset(token)


def _run_in(scope: _Scope, function: Any, /, *args: Any, **options: Any) -> Any:
    token = _scope.set(scope)
    try:
        return function(*args, **options)
    finally:
        _scope.reset(token)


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
