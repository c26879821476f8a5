"""The data plane, which carries queries between clients and rqlited.

Its HTTP workers speak to clients and to the local rqlited; the node starts them. Read in this
order:

- :mod:`frames` and :mod:`channel`: the messages between node and worker.
- :mod:`routing`: ``gates`` first (a hibernating database gets no query, P30), then ``router`` (the
  way to the leader's node), ``writer`` (write lock, fencing, group commit) and ``sessions``.
- :mod:`session`: SQLite itself, in a sandbox. :mod:`sql`: the messages to it, and the SQL that
  stores its change sets.
- :mod:`upstream`: the HTTP client for rqlited.
- :mod:`api`: HTTP for clients. :mod:`edge`: their connections.
- :mod:`life`: the process. :mod:`node_side`: what the node does for its workers, on trio.

A worker is a process of its own that runs uvicorn on uvloop. The same server inside the trio node
is eight times slower, and every query would compete with the node's heartbeats for one interpreter.
"""
