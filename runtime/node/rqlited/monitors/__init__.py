"""Periodic checks of rqlited processes and their files, for faults that rqlited does not report.

``bounds``: memory and disk. ``deleted``: missing files. ``logs``:
snapshots. ``sizes``: quotas. ``stall``: frozen processes. ``damage``: missed batches, wrong pages
and other programs. ``scrub``: wrong pages of hibernating replicas. ``replication``: followers that
get no entries. ``program``: whether rqlited starts at all. A monitor's ``run`` repeats its check
until cancelled.

A round takes its processes from a worklist, which leaves out the paused ones
(:mod:`runtime.node.rqlited.worklists`). If it reads files or sends requests for each, it goes
through ``pacing``."""
