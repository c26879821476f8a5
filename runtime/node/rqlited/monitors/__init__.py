"""Periodic checks of rqlited processes and their files, for faults that rqlited does not report.

``bounds``: memory and disk. ``deleted``: missing files. ``logs``:
snapshots. ``sizes``: quotas. ``stall``: frozen processes. ``damage``: missed batches, wrong pages
and other programs. ``scrub``: wrong pages of hibernating replicas. ``replication``: followers that
get no entries. ``program``: whether rqlited starts at all. A monitor's ``run`` repeats its check
until cancelled.

In each round of checks, a monitor takes the processes from a worklist, which leaves out the paused
ones (:mod:`runtime.node.rqlited.worklists`). A monitor that reads files or sends requests for each
process uses ``pacing`` to limit how many it checks at once."""
