"""The HTTP server, which takes a client's request to the node that leads its database.

Start with ``api/app.py``, through which every request passes. A request arrives in ``edge/``, is
authenticated in ``callers/``, and becomes a ``Request`` in ``api/``. ``routing/executor.py`` takes
it to the Raft leader's node, where :mod:`runtime.sql` runs it. ``specs/design/writes.md``
follows one write through its functions.

- ``edge/`` has the listening sockets, the connections and their limits.
- ``callers/`` has API keys, tokens, rate limits and fair scheduling.
- ``api/`` has the endpoints of all dialects, and the OpenAPI document.
- ``routing/`` finds the worker that can serve a call, and forwards the call to it.
- ``node_side/`` is the node's supervisor for its workers. It is the only part that runs on trio.
- ``worker`` starts a worker process, and ``main`` builds its components. ``log`` writes its log,
  and ``tls`` secures its links to other gateways.

Workers are separate processes that run on uvloop. Inside the trio node the same server is
eight times slower, and every query would compete with heartbeats for one interpreter.
"""
