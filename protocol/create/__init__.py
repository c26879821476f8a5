"""Creates a database at the first write to its name, so that a name never gets two.

- ``requester`` queues the clients, and requests the creation from all nodes.
- ``offers`` is each node's part: it promises the name, offers ports, and starts its replica.
- ``coordinator`` collects the promises, chooses the members, and acknowledges the creation.
- ``takeover`` and ``decision`` let the members finish or abort it if the coordinator is down.
- ``orphaned`` frees the name if most of those members are retired."""
