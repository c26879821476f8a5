"""The process of a node, which builds all features, steps the engine and runs its effects.

``python -m runtime.node`` starts it. Read ``assembly`` first, then ``driver`` and ``execute``.

- ``command`` parses the arguments, and ``life`` runs the process's startup and shutdown.
  ``setup`` makes the data directory of a new node, and ``systemd`` reports that it has started.
- ``store`` keeps what must survive a restart, and ``version_file`` says which releases may use it.
  ``offline_upgrade`` keeps a node from being upgraded alone, if all nodes have to stop for that.
- ``recorder`` and ``checkpoints`` are the flight recorder.
- ``housekeeping`` finds data that no database uses, and ``rolled_back`` marks a data directory that
  was rolled back to an older state, as by the restore of a disk snapshot.
- ``monitors`` runs the checks of :mod:`runtime.node.rqlited.monitors`, and reports what they find.
- ``gray_failures`` probes the disk, and compares this node with its peers.
- ``collector`` keeps the pauses of Python's garbage collector short.

The features have a folder each:

- ``admin/`` runs the management operations, and reports the status and the metrics.
- ``fleet/`` runs one query on many databases.
- ``changes/`` shows the rows that writes have changed, and is the change feed.
- ``migrations/`` applies one change of schema to many databases.
- ``history/`` archives every write, and restores, forks and imports databases.
- ``statistics/`` counts requests by database and by statement.

They build on these:

- ``scans/`` reads many databases without waking them, for a rehearsal or a query.
- ``workers/`` supervises the gateway workers.
- ``rqlited/`` supervises the rqlited processes, one for each awake replica.
- ``services/`` is the interface between the node and its features, and has the audit log.
- ``network/`` connects the nodes, and lets new machines join.

Two small programs lie beside the code that starts them: ``rqlited/relay_server.py`` and
``history/replay.py``.
"""
