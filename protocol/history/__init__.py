"""Acts on the history of a hibernating database.

- ``tail`` wakes a database whose log ends with writes that are not known to be committed.
- ``eviction`` leaves a database that has slept for long only in the bucket.

The engine knows positions, never bytes. Read :mod:`protocol.replica.archive` first, which decides
when a replica's log is archived and uploaded.

See ``specs/design/backup.md#eviction``.
"""
