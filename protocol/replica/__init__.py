"""Runs this node's replica of a database: its lifecycle and its rqlited process.

- ``transitions`` drives the lifecycle chart, and ``process`` starts, probes and stops rqlited.
- ``origin`` fetches the data from which a generation's Raft group starts.
- ``admission`` limits concurrent starts, and evicts idle databases to make room.
- ``election`` starts Raft's elections, and ``lease`` lets a leader serve reads by itself.
- ``handover`` passes the leadership to another member while no transaction is open.
- ``pause`` stops the rqlited of a leader that nobody uses, and checks its followers.
- ``archive`` decides when the replica's log is archived and uploaded.
- ``orphans`` sets aside data on the disk that belongs to no replica.
"""
