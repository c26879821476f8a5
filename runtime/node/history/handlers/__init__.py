"""What users and operators do with history. :mod:`runtime.common.operations.history` declares it.

Start with ``past``, which has the log, bookmarks, forks and restores of a database.

- ``dropped`` keeps the histories of dropped databases for an undrop, and ``erasure`` deletes them.
- ``imports`` turns an uploaded file into a database.
- ``recovery`` brings back databases that have lost half of their replicas or more.
- ``rebuild`` restores a whole cluster from a bucket. ``backups`` reports how current the bucket is.
- ``origins`` and ``reconfiguration`` are the last steps that these share: they have the engine give
  a database its new contents. ``serving`` then waits until a large one serves.
"""
