"""Makes a job run in the tenant that enqueued it, and patches ``django.tasks`` for that.

A job carries its *origin*: the name and the id of that tenant. The worker compares the id, because
the name may have been given to another tenant meanwhile.
"""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportAttributeAccessIssue=false, reportArgumentType=false

from __future__ import annotations

from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from importlib import import_module
from importlib.util import find_spec
from typing import Any, Final

from asgiref.sync import sync_to_async
from django.db import OperationalError, connections

from torpor import dbapi
from torpor.django import scope
from torpor.django.patching import wrap
from torpor.errors import TorporError

Origin = dict[str, dict[str, str]]
"""Maps each alias that has a tenant to the ``name`` and the ``id`` of that tenant."""

ORIGIN: Final = "torpor_origin"
"""The keyword argument or the header in which a job has its origin."""


def current_origin() -> Origin:
    """Raises django.db.OperationalError if a current tenant does not exist or cannot be read."""
    origin = {}
    for alias in scope.current_tenants():
        if name := scope.current_tenant(alias):
            with _reading(name):
                origin[alias] = {"name": name, "id": scope.identity_of(alias, name).id}
    return origin


@contextmanager
def _reading(name: str) -> Generator[None]:
    try:
        yield
    except (dbapi.Error, TorporError) as error:
        raise OperationalError(f"the job's tenant {name} is not available: {error}") from error


@contextmanager
def entered(origin: Origin) -> Generator[None]:
    """Enter the tenants of an origin, and leave all others. Call :func:`verify` in the block."""
    with ExitStack() as blocks:
        for alias in scope.current_tenants() | origin:
            name = origin[alias]["name"] if alias in origin else None
            blocks.enter_context(scope.tenant(name, using=alias))
        yield


def verify(origin: Origin) -> None:
    """Raise django.db.OperationalError unless the current tenants are those of this origin. The
    rest of the block reaches only their present databases, even if a name is reused meanwhile."""
    for alias, tenant in origin.items():
        name = tenant["name"]
        connection = connections[alias]
        with _reading(name):
            # The origin's id is not always the database's, as after an undrop.
            info = connection.torpor.database(connection.database_of(name)).info()
            scope.database_ids().setdefault((alias, name), info.id)
            if scope.identity_of(alias, name).id != tenant["id"]:
                raise OperationalError(
                    f"the job's tenant {name} was dropped, and another now has its name"
                )


def install() -> None:
    for package in ("django.tasks", "django_tasks"):  # The second is the backport for Django 5.2.
        if find_spec(package):
            task = import_module(f"{package}.base").Task
            wrap(task, "enqueue", _enqueue)
            wrap(task, "aenqueue", _aenqueue)
            wrap(task, "call", _call)
            wrap(task, "acall", _acall)


def _enqueue(enqueue: Any, /, *args: Any, **options: Any) -> Any:
    if origin := current_origin():
        options[ORIGIN] = origin
    return enqueue(*args, **options)


async def _aenqueue(aenqueue: Any, /, *args: Any, **options: Any) -> Any:
    if origin := await sync_to_async(current_origin)():
        options[ORIGIN] = origin
    return await aenqueue(*args, **options)


def _call(call: Any, /, *args: Any, **options: Any) -> Any:
    if (origin := options.pop(ORIGIN, None)) is None:
        return call(*args, **options)
    with entered(origin):
        verify(origin)
        return call(*args, **options)


async def _acall(acall: Any, /, *args: Any, **options: Any) -> Any:
    if (origin := options.pop(ORIGIN, None)) is None:
        return await acall(*args, **options)
    with entered(origin):
        await sync_to_async(verify)(origin)
        return await acall(*args, **options)
