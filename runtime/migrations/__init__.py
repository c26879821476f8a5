"""Fleet migrations: one change of schema for many databases.

- ``folders``: reads what drizzle-kit, Prisma, dbmate and Alembic write.

A sandbox applies a migration (``runtime/gateway/session/migration.py``).
"""
