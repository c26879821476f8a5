"""Hibernates idle databases and wakes them, without cutting off a query or losing a write.

- ``voting`` detects idleness, and holds the members' vote on hibernation, up to the commit.
- ``seal`` compares the replicas between the votes and the commit.
- ``stopping`` stops rqlited after the commit, and writes the record.
- ``wake`` starts it again, for a client or because other members run.
- ``current`` proves, without a wake, that a hibernating replica is up to date for a read.

:mod:`protocol.local.hibernation` holds a member's state in all this.

A wake begins when a query finds no open gate (:mod:`runtime.gateway.routing.queues`), and its
worker requests the database (:mod:`protocol.dispatch.requests`). After ``wake``,
:mod:`protocol.replica` starts rqlited and has a leader elected, and :mod:`protocol.local.gates`
lets the query in.
"""
