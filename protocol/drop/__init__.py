"""Drops databases for an operator, and quarantines those whose name is taken.

- ``guards`` rejects drops and retirements that would destroy data by accident.
- ``dropping`` is the protocol: a majority prepares the drop, then all nodes learn of it.
- ``quarantine`` stops the loser when two databases have one name.
- ``newest`` finds the replica with the newest Raft log, for commands that keep only that one.

:mod:`protocol.cluster.drop_quorum` decides how an interrupted drop has ended, because the
coordinator of any later epoch has to know that.
"""
