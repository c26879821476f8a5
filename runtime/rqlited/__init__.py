"""Runs the rqlited processes of a node, one for each awake replica.

Read ``supervisor`` (the interface), ``lifecycle`` (start to exit) and ``preparation`` (files and
flags) first. ``running`` is one live process, and ``outcomes`` has the values reported about it.

- Requests to rqlited: ``http``, ``raft``. The node's Raft port: ``relay``, ``relay_server``.
- Security: ``tls``, ``credentials``, ``confinement``. Finding and checking the program: ``binary``.
- Its files: ``wal``, ``contents``, ``raft_log``, ``boltdb``, ``snapshot_files``,
  ``sealed_files``. ``bootstrap`` writes those with which a new Raft group starts.
- Whether those are right: ``log_check`` for the database, ``verification`` for its snapshot.
- Cleanup and rescue: ``orphans``, ``salvage``. Periodic checks: ``monitors``. ``installs`` notices
  a follower that never finishes installing a snapshot."""
