"""Fleet migrations: one change of schema for many databases.

- ``report``: the result of a rehearsal, which ``runtime/node/rehearsals.py`` runs.
- ``store``: where the sets are, and how all nodes learn of a change. ``changes``: their states.

The commands are in ``runtime/node/migrations.py``, and the waves in ``runtime/node/rollouts.py``.
A gateway migrates a database for its client (``runtime/gateway/routing/schema_gate.py``).
A sandbox reads what migration tools write (``runtime/gateway/session/folders.py``), decides which
migrations a database has (``runtime/gateway/session/standing.py``), and applies the others
(``runtime/gateway/session/migration.py``).
"""
