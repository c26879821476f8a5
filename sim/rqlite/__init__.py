"""A model of rqlited. The scripts in ``tests/scripts`` run on it and on the real one, and must
agree.

From the bottom up: ``entries`` (the log), ``history``, ``bucket``, ``disk``, ``host`` (pids and
CPU), ``member`` (requests and timers of a process), ``raft`` (the group), ``rqlited`` (start,
queries, snapshot, exit).
"""
