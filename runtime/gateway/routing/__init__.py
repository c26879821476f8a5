"""Takes a call to the node and the worker that can serve it, and hands it to :mod:`runtime.sql`.

Start with ``executor``, which is the path of every statement, and go on with ``router``, which
finds the Raft leader and retries.

- ``queues`` holds the queries that wait for a wake. ``sealed`` reads hibernating databases.
- ``limiter`` bounds the number of databases that are written, or read while they hibernate.
- ``sessions`` keeps open transactions, and finds the worker that has one.
- ``forwarding`` sends calls to other nodes, whose addresses ``routes`` caches. ``siblings`` sends
  them to other workers of this node. Both use a ``link``, on which ``messages`` travel.
- ``schema_gate`` migrates a database that is behind its set, before a statement runs.
- ``stalls`` detects a frozen rqlited.
"""
