"""Django system checks for the parts of tenant isolation that cannot be enforced at run time: the
order of the middleware, and the database of a queue."""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

from typing import Any, Final

from django.apps import apps
from django.conf import settings
from django.core import checks
from django.db import DEFAULT_DB_ALIAS, connections, router
from django.utils.module_loading import import_string

from torpor.django.middleware import TenantMiddleware

_NEED_THE_TENANT: Final = ("django.contrib.", "django.middleware.cache")
"""The module prefixes of Django's middleware that queries, signs or caches, and so must run after
``TenantMiddleware`` has entered the tenant."""


def check_middleware(**_: Any) -> list[checks.CheckMessage]:
    """Report Django's middleware, and subclasses of it, that would run outside the tenant."""
    errors = []
    for path in settings.MIDDLEWARE:
        classes = getattr(import_string(path), "__mro__", ())
        if TenantMiddleware in classes:
            return errors
        if any(base.__module__.startswith(_NEED_THE_TENANT) for base in classes):
            message = f"{path} runs outside the request's tenant."
            hint = "Put TenantMiddleware before it in MIDDLEWARE."
            errors.append(checks.Error(message, hint=hint, id="torpor.E001"))
    return []


def check_queues(**_: Any) -> list[checks.CheckMessage]:
    """Report each backend of ``django.tasks`` that would store a job in the tenant that enqueues
    it. A worker runs outside any tenant, so it would never find that job."""
    if not hasattr(connections[DEFAULT_DB_ALIAS], "database_of"):
        return []
    errors = []
    for name, options in getattr(settings, "TASKS", {}).items():
        if labels := _models_in_tenant(import_string(options["BACKEND"])):
            message = f"The queue {name!r} stores jobs in each tenant, where no worker looks."
            hint = f"Route {', '.join(labels)} to another alias of DATABASES than 'default'."
            errors.append(checks.Error(message, hint=hint, id="torpor.E002"))
    return errors


def _models_in_tenant(backend: type) -> list[str]:
    """Return the models of a backend's application that are read or written in the tenant. That is
    the application of its most basic class with models, because a project may subclass it."""
    for base in reversed(backend.__mro__):
        config = apps.get_containing_app_config(base.__module__)
        if config and config.models:
            return [
                model._meta.label
                for model in config.get_models()
                if DEFAULT_DB_ALIAS in (router.db_for_read(model), router.db_for_write(model))
            ]
    return []
