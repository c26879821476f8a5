"""The invariants that every simulated run is checked against.

- ``invariants``: processes, gates and durable rows. Read this first.
- ``quorums``: every decision of several nodes has its majority.
- ``client_history``: the responses to clients are linearizable.
- ``histories``: archives and the bucket have what was committed, and nothing else.
- ``generations``: a restore begins with the right rows. ``rollbacks``: exempts a database that has
  lost rows because a disk was rolled back. ``upgrades``: no node uses a version that another cannot
  read.
- ``redundancy``: at the end every database has all its replicas.
- ``pauses``: no leader is elected while another node has a read lease, each group gets a leader,
  and no follower stays behind.
- ``quiet``: no needless work while nothing fails.
- ``quiescence``, ``data_loss``: when the final checks may begin, and what is exempt from them.
"""
