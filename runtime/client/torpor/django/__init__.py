"""The database backend for Django, with a database for each tenant.

Use it with ``"ENGINE": "torpor.django"``, ``"NAME": "torpor://HOST:PORT/APP/DATABASE"`` and the key
as ``"PASSWORD"`` in ``DATABASES``. With ``"torpor.django"`` in ``INSTALLED_APPS``, it also has the
commands ``migrate_tenants`` and ``in_tenant``.

Start with ``base``, which is the backend. ``scope`` knows the tenant of the running code, and
``tenants`` creates, lists and drops tenants. ``middleware`` chooses the tenant of a request.
``binding`` keeps objects, signatures and cached values in their tenant, ``files`` does so for
uploads, and ``jobs`` and ``celery_jobs`` for queues. ``diagnosis`` explains the errors of a
tenant that was dropped or lacks a migration. ``deploy`` has the parts of ``migrate_tenants``.
"""

from torpor.django.scope import current_tenant, tenant
from torpor.django.tenants import create_tenant, drop_tenant, list_tenants

__all__ = ["create_tenant", "current_tenant", "drop_tenant", "list_tenants", "tenant"]
