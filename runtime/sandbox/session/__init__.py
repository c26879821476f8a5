"""Runs each statement once, in a real SQLite connection inside a sandbox.

A connection reads the files of the local replica, and commits into a temporary file. The changed
pages go to the worker, which replicates them through rqlited (``specs/design/writes.md#pages``).
Start with ``runner``, and go on with ``connection``.

- ``process``: the sandbox's main loop. ``runner``: requests, and the steps of a session.
- ``replay``: runs a transaction's statements again, and compares their results.
- ``connection``: the snapshot and the write lock, and the steps of one statement.
- ``executor``: runs a client's SQL within its deadline, and rejects what a tenant may not do.
- ``session_state``: the pragmas and counters that a client keeps between requests.
- ``write_tracker``: decides which changes belong to a request or a transaction, and checks them.
- ``pragmas``: what each pragma does. ``errors``: translates SQLite's errors for clients.
- ``quoted_names``: keeps SQLite from reading a name in double quotes as a string.
- ``page_cache``: enlarges SQLite's cache for a long statement.
- ``parameters``: binds Hrana's arguments. ``alter_column``: libSQL's ALTER COLUMN.
- ``migration_record``: the migrations that a database has, which are part of a change set.
- ``changed_rows``: what a statement has changed. ``results``: rows as JSON.
- ``effects``: the rows that a request has changed. ``tables``: the keys that identify rows.
- ``row_limit``: limits the rows that an API key may change. ``revert``: undoes an earlier request.
- ``orphans``: finds the rows that have lost their parent row to DROP TABLE.
- ``copies``: reads the pages that a client's local copy lacks. ``client_cache``: those that a
  client's page cache lacks.
"""
