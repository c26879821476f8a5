"""``make run``: three nodes, and one database's lifecycle timed against plain rqlited."""
