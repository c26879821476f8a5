"""The parts of ``manage.py migrate_tenants``. See ``specs/design/migrations.md#django``.

- ``trial`` runs ``migrate`` on a copy of the template, and records it as a *step* if it is known to
  do the same in every tenant. ``scratch`` is the database in memory on which that happens.
- ``registries`` has the SQL for content types, permissions and sites.
- ``steps`` pushes a step to the tenants' migration set.
- ``real`` runs Django's own ``migrate`` in the tenants that are still behind.
"""
