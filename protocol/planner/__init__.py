"""Decides which members a database should have next. Other folders execute the decision.

- ``observe`` turns heartbeats, probes and timeouts into a description of the Raft group.
- ``plan`` is a pure function from that description to the next safe step.

:mod:`protocol.membership` executes the step. :mod:`protocol.hibernate` reads the same
observations, because a database should not hibernate in the middle of a repair.
"""
