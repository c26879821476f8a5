"""Django system checks for the parts of tenant isolation that cannot be enforced at run time: the
order of the middleware, and file storage."""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

from typing import Any, Final

from django.apps import apps
from django.conf import settings
from django.core import checks
from django.db.models import FileField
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


def check_files(**_: Any) -> list[checks.CheckMessage]:
    """Warn if any model has a file field, because all tenants share the file storage. A check
    cannot tell whether the files' paths keep the tenants apart."""
    fields = (field for model in apps.get_models() for field in model._meta.local_fields)
    names = [str(field) for field in fields if isinstance(field, FileField)]
    if not names:
        return []
    message = f"All tenants share the file storage of {', '.join(names)}."
    hint = "Put current_tenant() into the paths, and then add this id to SILENCED_SYSTEM_CHECKS."
    return [checks.Warning(message, hint=hint, id="torpor.W001")]
