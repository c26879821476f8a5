"""Fleet migrations: one change of schema for many databases.

- ``folders``: reads what drizzle-kit, Prisma, dbmate and Alembic write.
- ``report``: the result of a rehearsal, which ``runtime/node/rehearsals.py`` runs.
- ``store``: where the sets are, and how all nodes learn of a change. ``changes``: their states.

The commands are in ``runtime/node/migrations.py``, and the waves in ``runtime/node/rollouts.py``.
A gateway migrates a database for its client (``runtime/gateway/routing/schema_gate.py``).
A sandbox applies a migration (``runtime/gateway/session/migration.py``).
"""
