"""Tells the gateway workers where and when a query may run. Queries never pass through the engine.

- ``requests`` handles a worker's request for a database: serve, wake, create or route.
- ``gates`` opens and closes the path to the local rqlited, and knows when it is drained.
- ``routing`` sends clients to the members if this node has no usable replica.
- ``lookup`` confirms with a majority that a name does not exist.
- ``sealed`` permits reads of a hibernating database, and ``current`` proves them up to date."""
