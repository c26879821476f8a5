"""The process of a node, which builds all features, steps the engine and runs its effects.

``python -m runtime.node`` starts it. Read ``assembly`` first, then ``driver`` and ``execute``.

- ``command`` parses the arguments, and ``life`` orders the start and the end of the process.
  ``setup`` makes the data directory of a new node, and ``systemd`` reports that it has started.
- ``store`` keeps what must survive a restart, and ``version_file`` says which releases may use it.
- ``recorder`` and ``checkpoints`` are the flight recorder.
- ``housekeeping`` finds data that no database uses, and ``rolled_back`` marks a data directory that
  has gone back in time.
- ``monitors`` runs the checks of :mod:`runtime.rqlited.monitors`, and reports what they find.
- ``gray_failures`` probes the disk, and compares this node with its peers.
- ``collector`` keeps the pauses of Python's garbage collector short.
"""
