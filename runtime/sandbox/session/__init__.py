"""Runs each statement once, in a real SQLite connection inside a sandbox.

A connection reads the files of the local replica, and commits into a temporary file. The changed
pages go to the worker, which replicates them through rqlited (``specs/design/writes.md#pages``).
Start with ``runner``, and go on with ``connection``.

- ``process``: the sandbox's main loop. ``runner``: requests, and the steps of a session.
- ``connection``: one statement, and what it may not do. ``pragmas``, ``errors``: its rules.
- ``page_cache``: enlarges SQLite's cache for a long statement.
- ``parameters``: binds Hrana's arguments. ``alter_column``: libSQL's ALTER COLUMN.
- ``migration_record``: the migrations that a database has, which are part of a change set.
- ``changed_rows``: what a statement has changed. ``results``: rows as JSON.
- ``effects``: the rows that a request has changed. ``tables``: how rows are told apart.
- ``row_limit``: the most rows that a key may change. ``revert``: undoes an earlier request.
- ``orphans``: the rows whose parents the rebuild of a table has lost.
- ``copies``: reads the pages that a client's local copy lacks.
"""
