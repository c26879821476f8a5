"""Creates a database, so that a name never gets two.

- ``lookup`` confirms with a majority that a name does not exist.
- ``requester`` queues the clients that write to an unknown name, and requests its creation.
- ``offers`` is each node's part: it promises the name, offers a place, and fetches the origin.
- ``coordinator`` collects the promises, chooses the members, and publishes the first record.

Once the first record is published, :mod:`protocol.local.bootstrap` starts the database's Raft
group."""
