"""Runs the rqlited processes of a node, one for each awake replica.

Read ``supervisor`` (the interface), ``lifecycle`` (start to exit) and ``preparation`` (files and
flags) first. ``running`` is one live process, and ``outcomes`` has the values reported about it.
``usage`` pauses a process that nobody needs.

- Requests to rqlited: ``http``, ``raft``. The node's Raft port: ``relay``, ``relay_server``.
- Security: ``tls``, ``credentials``, ``confinement``. Finding and checking the program: ``binary``.
- Its files: ``wal``, ``contents``, ``raft_log``, ``sealed_files``. ``bootstrap`` writes those with
  which a new Raft group starts.
- Whether those are right: ``verification`` checks the snapshot, and
  :mod:`runtime.common.pages.log_check` the database. ``guard`` protects them from other programs.
- Cleanup and rescue: ``orphans``, ``salvage``. Periodic checks: ``monitors``, and ``worklists``
  for the processes that they visit. ``installs`` notices a follower that never finishes installing
  a snapshot."""
