"""The invariants that every simulated run is checked against.

- ``invariants``: processes, gates and durable rows. Read this first.
- ``quorums``: every decision of several nodes has its majority.
- ``client_history``: the responses to clients are linearizable.
- ``histories``: archives and the bucket have what was committed, and nothing else.
- ``redundancy``: at the end every database has all its replicas.
- ``pauses``: no member stays paused alone, and writes resume a database, but reads do not.
- ``quiet``: no needless work while nothing fails.
- ``quiescence``, ``data_loss``: when the final checks may begin, and what is exempt from them.
"""
