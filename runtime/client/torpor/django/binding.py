"""Patches Django so that one tenant's objects, signatures and cached values cannot be used in
another.

All tenants have the same alias, the same row ids and the same ``SECRET_KEY``, so Django cannot tell
their data apart. There are two rules:

- An object in memory is *bound* to its tenant: it remembers that tenant, and raises an error if
  another is current when it is used. This holds for model instances, QuerySets and sessions.
- A value that leaves the process has the tenant in its key. This holds for signatures and caches,
  and for ``files`` and ``jobs``, which have their own modules.

Django has a public hook only for routing, so :func:`install` patches everything else. It is called
only in a project that has tenants.
"""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportAttributeAccessIssue=false, reportArgumentType=false

from __future__ import annotations

import hmac
import os
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from copy import copy
from functools import cache, partial
from importlib import import_module
from importlib.util import find_spec
from threading import Thread
from types import SimpleNamespace
from typing import Any

from django.apps import apps
from django.conf import settings
from django.contrib.sessions.backends.base import SessionBase
from django.core.cache.backends.base import BaseCache
from django.core.cache.backends.db import DatabaseCache
from django.core.cache.backends.dummy import DummyCache
from django.db import DEFAULT_DB_ALIAS, ProgrammingError, models, router
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models.base import Model, ModelState
from django.db.models.query import QuerySet, RawQuerySet
from django.db.models.sql import Query, RawQuery
from django.utils import crypto
from django.utils.module_loading import import_string

from torpor.django import files, jobs, scope
from torpor.django.compiler import SQLCompiler
from torpor.django.patching import wrap


@cache
def install() -> None:
    """Apply the patches that isolate tenants, once per process. They change no behaviour until a
    tenant is entered."""
    # Django reads an instance's alias (`_state.db`) before nearly every query for it, so the first
    # line catches most uses in the wrong tenant. The other lines cover the calls that do not read
    # it: those with `using`, with the project's routers, or with only the instance's primary key.
    _bind_attribute(ModelState, "db", "object", lambda state: vars(state)["db"])
    router.routers.insert(0, _Router())
    _check_arguments(Model, "save_base", "delete", "refresh_from_db", "prepare_database_save")
    _check_arguments(Model, "_prepare_related_fields_for_save")  # for bulk writes
    _check_arguments(models.ForeignObject, "get_local_related_value", "get_foreign_related_value")
    _check_arguments(QuerySet, "contains")
    wrap(Model, "__eq__", _equals)
    if apps.is_installed("django.contrib.contenttypes"):
        fields = import_module("django.contrib.contenttypes.fields")
        wrap(fields, "create_generic_related_manager", _create_generic_manager)

    # A QuerySet's tenant is kept in its query, so that copies and subqueries have it too.
    for kind in (QuerySet, RawQuerySet):
        wrap(kind, "__init__", _init_queryset)
        wrap(kind, "iterator", _iterate_copy)
        kind.db = property(partial(_checked_alias, kind.db.fget))
        _bind_attribute(kind, "_result_cache", "QuerySet's result", lambda queryset: queryset.db)
    wrap(QuerySet, "aiterator", _iterate_copy)
    wrap(Query, "combine", _inherit_from_argument)
    wrap(Query, "check_query_object_type", _inherit_from_argument)
    wrap(RawQuery, "clone", _clone_raw_query)
    wrap(RawQuery, "__iter__", _checked_rows)
    wrap(SQLCompiler, "results_iter", _checked_rows)
    wrap(SQLCompiler, "as_sql", _checked_sql)
    wrap(models.query, "prefetch_one_level", _prefetch)

    _bind_attribute(SessionBase, "_SessionBase__session_key", "session", lambda _: DEFAULT_DB_ALIAS)
    SessionBase._session = property(_session_data)

    # Replace the `hmac` module that salted_hmac uses. Replacing salted_hmac itself would miss the
    # modules that have already imported it by name.
    crypto.hmac = SimpleNamespace(**vars(hmac) | {"new": _new_hmac})
    # Patch key_func rather than make_key, because the backends of other packages, such as
    # django-redis, use key_func too.
    BaseCache.key_func = property(
        lambda backend: partial(_cache_key, vars(backend)["key_func"]),
        lambda backend, function: vars(backend).update(key_func=function),
    )
    for backend in {import_string(options["BACKEND"]) for options in settings.CACHES.values()}:
        if not issubclass(backend, (DatabaseCache, DummyCache)):
            wrap(backend, "clear", _clear_cache)

    files.install()
    jobs.install()
    if find_spec("celery"):
        import_module("torpor.django.celery_jobs").install()

    wrap(BaseDatabaseWrapper, "on_commit", scope.on_commit)
    wrap(Thread, "start", scope.start_thread)
    wrap(ThreadPoolExecutor, "submit", scope.submit_job)
    if hasattr(os, "register_at_fork"):  # Windows cannot fork.
        os.register_at_fork(after_in_child=scope.after_fork)


def _bind_attribute(owner: type, name: str, what: str, alias_of: Callable[[Any], str]) -> None:
    """Make the attribute ``name`` of a class raise an error if it is read in another tenant than
    the one in which it was set. A value of None can be read anywhere."""

    def write(self: Any, value: Any) -> None:
        vars(self).update({name: value, "_torpor_tenants": scope.current_tenants()})

    def read(self: Any) -> Any:
        attributes = vars(self).copy()  # Another tenant's thread may write between two reads.
        origin = attributes.get("_torpor_tenants", {})
        if attributes.get(name) is not None and origin != scope.current_tenants():
            alias = alias_of(self)
            scope.require_same_tenant(what, origin.get(alias), scope.current_tenant(alias))
        return attributes.get(name)

    setattr(owner, name, property(read, write))


def _origin(value: Any) -> scope.Tenants:
    """Return the tenants, by alias, to which a model instance or a query is bound. The result is
    empty for any other value."""
    if isinstance(value, (Query, RawQuery)):
        return getattr(value, "_torpor_tenants", {})
    return scope.origin_of(value)


def _check_instances(*values: Any) -> None:
    for value in values:
        for alias, origin in _origin(value).items():
            scope.require_same_tenant("object", origin, scope.current_tenant(alias))


def _check_arguments(owner: type, *names: str) -> None:
    """Make methods reject another tenant's instance, as ``self`` or as a positional argument."""

    def checked(method: Any, /, *args: Any, **options: Any) -> Any:
        _check_instances(*args)
        return method(*args, **options)

    for name in names:
        wrap(owner, name, checked)


class _Router:
    """A database router that chooses no database. It only raises an error if a write, such as that
    of a related manager, involves a model instance of another tenant."""

    def db_for_write(self, model: Any, **hints: Any) -> None:
        _check_instances(hints.get("instance"))


def _create_generic_manager(create: Any, *args: Any) -> type:
    manager = create(*args)
    _check_arguments(manager, "remove")
    return manager


def _equals(equals: Any, left: Any, right: Any) -> Any:
    """Wrap ``Model.__eq__``, so that instances of different tenants are unequal even with the same
    primary key. Otherwise a set or an ``lru_cache`` would confuse them."""
    if (result := equals(left, right)) is not True:
        return result
    return all(_origin(right).get(alias, name) == name for alias, name in _origin(left).items())


def _query_of(queryset: Any) -> Any:
    """Return a QuerySet's query. Unlike ``QuerySet.query``, this does not apply a deferred filter.
    The result is None while a RawQuerySet is being built."""
    return vars(queryset).get("_query" if isinstance(queryset, QuerySet) else "query")


def _init_queryset(init: Any, queryset: Any, *args: Any, **options: Any) -> None:
    init(queryset, *args, **options)
    query = _query_of(queryset)
    tenants = scope.current_tenants() | _origin(query)
    # A QuerySet that is built during an import stays unbound, because it serves all tenants. Django
    # imports the views during the first request, and so inside that request's tenant.
    if tenants != _origin(query) and not scope.is_importing():
        if isinstance(query, RawQuery):  # The copies of a RawQuerySet share their query.
            query = copy(query)
            queryset.query = query
        query._torpor_tenants = tenants


def _inherit_from_argument(method: Any, query: Any, value: Any, *args: Any) -> Any:
    """Wrap a method of ``Query``, so that the query becomes bound to the tenant of ``value``, which
    is a model instance in a filter or another query. Raises an error if their tenants differ."""
    for alias, origin in _origin(value).items():
        scope.require_same_tenant("filter", origin, _origin(query).get(alias, origin))
    query._torpor_tenants = _origin(query) | _origin(value)
    return method(query, value, *args)


def _clone_raw_query(clone: Any, query: Any, using: str) -> Any:
    cloned = clone(query, using)
    cloned._torpor_tenants = _origin(query)
    return cloned


def _check_query(query: Any, alias: str) -> None:
    if alias in (origin := _origin(query)):
        scope.require_same_tenant("QuerySet", origin[alias], scope.current_tenant(alias))


def _checked_alias(alias_of: Any, queryset: Any) -> str:
    _check_instances(queryset._hints.get("instance"))
    alias = alias_of(queryset)
    _check_query(_query_of(queryset), alias)
    return alias


def _checked_sql(as_sql: Any, compiler: Any, *args: Any, **options: Any) -> Any:
    _check_query(compiler.query, compiler.connection.alias)
    return as_sql(compiler, *args, **options)


def _iterate_copy(iterator: Any, queryset: Any, *args: Any, **options: Any) -> Any:
    """Wrap ``iterator()``, so that an unbound QuerySet, such as one at module level, is iterated as
    a copy that is bound to the current tenant. The query runs only at the first row, when another
    tenant may be current."""
    if scope.current_tenants() and not _origin(_query_of(queryset)):
        queryset = queryset._clone()
    return iterator(queryset, *args, **options)


def _checked_rows(rows_of: Any, source: Any, *args: Any, **options: Any) -> Iterator[Any]:
    """Wrap a method that returns rows, so that reading a row raises an error if the current tenant
    has changed since the call. Otherwise the row's object would be bound to the wrong tenant."""
    origin = scope.current_tenant(source.using)

    def checked(row: Any) -> Any:
        scope.require_same_tenant("iterator", origin, scope.current_tenant(source.using))
        return row

    return map(checked, rows_of(source, *args, **options))


def _prefetch(prefetch: Any, instances: Any, prefetcher: Any, lookup: Any, level: int) -> Any:
    """Wrap ``prefetch_one_level``, so that it gets a copy of the ``Prefetch``. Django stores a
    model instance in that object's QuerySet, which would bind a module-level QuerySet to one
    tenant."""
    _check_instances(*instances)
    return prefetch(instances, prefetcher, copy(lookup), level)


def _session_data(session: Any) -> Any:
    _ = session.session_key  # This checks the tenant, also if the data is already loaded.
    return SessionBase._get_session(session)


def _new_hmac(key: bytes, *args: Any, **options: Any) -> hmac.HMAC:
    if prefix := scope.key_prefix():
        key = hmac.digest(prefix.encode(), key, "sha256")
    return hmac.new(key, *args, **options)


def _cache_key(key_function: Any, *args: Any) -> Any:
    key = key_function(*args)
    return f"{prefix}{key}" if (prefix := scope.key_prefix()) else key


def _clear_cache(clear: Any, *args: Any, **options: Any) -> Any:
    if any(scope.current_tenants().values()):
        raise ProgrammingError(
            "clear() would delete the cache entries of all tenants: delete single keys, or call it "
            "inside tenant(None)"
        )
    return clear(*args, **options)
