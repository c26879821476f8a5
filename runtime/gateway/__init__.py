"""The gateway worker: an HTTP server that takes a request to the node that leads its database.

Start with ``api/app.py``, through which every request passes. A request arrives in ``edge/``, is
authenticated in ``callers/``, and becomes a ``Request`` in ``api/``. ``routing/executor.py`` takes
it to the Raft leader's node, where ``database/`` runs it. ``specs/design/writes.md`` follows one
write through its functions.

- ``edge/`` has the listening sockets, the connections and their limits.
- ``callers/`` has authentication, rate limits and fair scheduling.
- ``api/`` has the endpoints of all dialects, and the OpenAPI document.
- ``routing/`` finds the worker that can serve a call, and forwards the call to it.
- ``database/`` reads and writes a local replica, and ``pool/`` has the sandboxes that run the SQL.
- ``worker`` starts a worker process, and ``main`` builds its components. ``log`` writes its log.
- ``metrics_server/`` is a small program of its own, which serves ``/metrics`` with ``edge/``.

Workers are separate processes that run on uvloop, under :mod:`runtime.node.workers`. Inside the
trio node the same server is eight times slower, and every query would compete with heartbeats for
one interpreter.
"""
