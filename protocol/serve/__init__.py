"""Tells the gateway workers where and when a query may run. Queries never pass through the engine.

:mod:`protocol.dispatch.requests` receives a worker's request for a database, and calls these files.

- ``routing`` sends clients to the members if this node has no usable replica.
- ``room`` queues the requests that wait for a slot of ``max_databases``.
- ``sealed`` permits reads of a hibernating database.

Queries reach a running rqlited through :mod:`protocol.local.gates`.
"""
