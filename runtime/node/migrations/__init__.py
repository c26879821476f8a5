"""Fleet migrations: one change of schema for many databases.

:mod:`runtime.common.operations.migrations` declares the operations behind ``torpor migrate``, and
``feature`` adds the services to a node. Start with ``commands``, which has the handlers.

- ``store`` keeps the migration sets, and lets all nodes learn of a change. ``changes`` computes how
  each command changes a set. ``lease`` keeps a node from using an outdated copy of the sets.
- :mod:`runtime.common.tasks.migrations` declares a rehearsal, which :mod:`runtime.node.scans` runs
  on many databases.
- ``rollouts`` migrates the databases in waves, and ``undo`` restores one to its earlier state.
- ``status`` reads a set's databases, and ``census`` counts the schemas of those that hibernate.
- ``stops`` waits until the migrations that a command has stopped have ended.
- ``forks`` stores a database's pending migrations if it is forked or undropped out of its set.

:mod:`runtime.sandbox.migrations` is the confined code that reads, applies and rehearses them.

The check of a database's schema is on the path of every statement, so it is not in this folder. A
gateway names the schema that a statement needs (:mod:`runtime.gateway.routing.schema_gate`, with
:mod:`runtime.common.sql.sets` and :mod:`runtime.common.sql.plans`), and the sandbox compares that
with the database's record (:mod:`runtime.sandbox.session.migration_record`).
"""
