"""Stores a tenant's database as pages in the file that rqlited replicates.

Read ``layout`` first. The other modules build on it in this order:

- ``vfs``: gives SQLite files that are Python objects, and temporary files that spill to disk.
- ``wal_view``: reads one committed state of rqlited's file, without locking it.
- ``outer``: finds the tenant's pages in that state, and verifies them.
- ``inner``: the tenant's database as one connection sees it, and the edits that it has made.
- ``trail``: which pages have changed since an earlier state, for the local copies of clients.
- ``convert``: turns a plain SQLite file into an outer file, and back.

:mod:`runtime.sql.batch` writes the requests with which rqlited applies edits.

See ``specs/design/writes.md#pages``.
"""
