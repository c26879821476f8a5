"""Takes a call to the place where its database can answer, and runs it there.

That is the replica of the Raft leader, on this node or another one, or the sealed copy of a
hibernating database. A call for a database that has to wake waits in a queue.

Read ``gates`` first, then ``router``, ``replica``, ``writer`` and ``sessions``.
"""
