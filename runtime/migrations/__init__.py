"""Fleet migrations: one change of schema for many databases.

- ``folders``: reads what drizzle-kit, Prisma, dbmate and Alembic write.
- ``report``: the result of a rehearsal, which ``runtime/node/rehearsals.py`` runs.

A sandbox applies a migration (``runtime/gateway/session/migration.py``).
"""
