"""Runs this node's replica of a database: its lifecycle and its rqlited process.

- ``transitions`` drives the lifecycle chart, and ``process`` starts, probes and stops rqlited.
- ``origin`` fetches the data from which a generation's Raft group starts.
- ``admission`` limits concurrent starts, and evicts idle databases to make room.
- ``election`` speeds up Raft's elections.
- ``pause`` stops the rqlited processes of a database that nobody writes to, and resumes them.
- ``archive`` decides when the replica's log is archived and uploaded.
- ``orphans`` clears data that belongs to no replica.
"""
