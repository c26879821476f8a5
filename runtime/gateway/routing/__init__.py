"""Takes a call to the replica that can serve it, and runs it there.

- ``executor``: the path of every statement. Start here. ``router``: finds the Raft leader, and
  retries.
- ``write_lock``: a write gets its lock here. Also the fencing token and group commit.
- ``gates``: admits queries only to awake databases. ``queues``: queries that wait for a wake.
- ``replica``: read consistency. ``reads``: groups of reads. ``sealed``: reads of hibernating
  databases.
- ``sessions``: open transactions. ``sandboxes``: the pool of processes that run SQL.
- ``forwarding``, ``routes``: calls to other nodes. ``siblings``: calls to other workers of this
  node.
- ``link``: the connection that both use. ``messages``: what travels on it.
- ``schema_gate``: migrates a database that is behind its set, before a statement runs.
- ``storage``: quotas. ``stalls``: a frozen rqlited. ``divergence``: a leader that missed a write.
"""
