"""Stores a tenant's database as pages in the file that rqlited replicates.

Read ``layout`` first. The other modules build on it in this order:

- ``vfs``: gives SQLite files that are Python objects, and temporary files that spill to disk.
- ``wal_view``: reads one committed state of rqlited's file, without locking it.
- ``outer``: finds the tenant's pages in that state, and verifies them.
- ``trail``: which pages have changed since an earlier state, for the local copies of clients.
- ``convert``: turns a plain SQLite file into an outer file, and back.

:mod:`runtime.sandbox.inner` collects a connection's edits, and :mod:`runtime.common.sql.batch`
writes the requests with which rqlited applies them. The remaining modules read rqlited's other
files:

- ``boltdb``: the entries of its Raft log. ``log_check``: whether its file agrees with them.
- ``protobuf`` and ``compression``: the encoding of an entry.
- ``snapshot_files``: its snapshots, and what an interrupted one leaves behind.

See ``specs/design/writes.md#pages``.
"""
