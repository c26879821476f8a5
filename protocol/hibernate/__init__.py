"""Hibernates idle databases and wakes them, without cutting off a query or losing a write.

- ``voting`` detects idleness, and holds the members' vote on hibernation, up to the commit.
- ``seal`` compares the replicas between the votes and the commit.
- ``stopping`` stops rqlited after the commit, and writes the record.
- ``wake`` starts it again, for a client or because other members run.
- ``current`` proves, without a wake, that a hibernating replica is up to date for a read.

:mod:`protocol.local.hibernation` holds a member's state in all this.
"""
