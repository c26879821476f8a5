"""Decides which members a database should have next. Other folders execute the decision.

- ``observe`` turns heartbeats, probes and timeouts into a description of the Raft group.
- ``plan`` is a pure function from that description to the member that leaves, and the nodes that
  come.
- ``steps`` turns the plan into the next safe step of a join, or into the next generation's members.

:mod:`protocol.membership` executes the step, and :mod:`protocol.reconfigure.sleepers` begins the
generation. :mod:`protocol.hibernate` reads the same observations, because a database should not
hibernate in the middle of a repair.
"""
