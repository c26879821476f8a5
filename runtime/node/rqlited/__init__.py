"""Runs the rqlited processes of a node, one for each awake replica.

A *run* is one life of such a process, from the preparation of its files to its exit. Read
``supervisor`` (the interface), ``lifecycle`` (start to exit) and ``preparation`` (files and flags)
first. ``running`` is one live process, and ``outcomes`` has the values reported about it. ``usage``
pauses a process that nobody needs.

- Requests to rqlited: ``http``, ``raft``. The node's Raft port: ``relay``, ``relay_server``.
- Security: ``tls``, ``credentials``, ``confinement``. Finding and checking the program: ``binary``.
- A replica's files: ``wal``, ``contents``, ``raft_log``, ``sealed_files``. ``bootstrap`` writes the
  files with which a new Raft group starts.
- Whether the files are intact: ``verification`` checks the snapshot, and
  :mod:`runtime.common.pages.log_check` the database. ``guard`` protects them from other programs.
- ``orphans`` kills the processes that an earlier node process has left, and ``salvage`` extracts a
  database from a plain rqlite's directory. Periodic checks: ``monitors``, and ``worklists`` for the
  processes that they visit. ``installs`` notices a follower that never finishes installing a
  snapshot."""
