"""The data plane: an HTTP server between clients and rqlited.

A request arrives in ``edge/``, is authenticated in ``callers/``, and becomes a ``Request`` in
``api/``. ``routing/executor.py`` takes it to the Raft leader's node, where a write gets its lock in
``routing/write_lock.py``. It runs in ``session/``, and its changed pages go to rqlited through
``sql/`` and ``upstream/``. ``specs/design/architecture.md`` follows one write through its
functions.

- ``edge/``: listening sockets, connections and their limits.
- ``callers/``: API keys, tokens, rate limits, fair scheduling.
- ``api/``: the HTTP endpoints, and the OpenAPI document.
- ``routing/``: gates, links to other gateways, the write lock, groups of reads, sessions.
- ``session/``: SQLite itself. ``sandbox/``: the confined processes that it runs in.
- ``sql/``: the lexer, and change sets. ``upstream/``: the HTTP client for rqlited.
- ``node_side/``: the node's supervisor for its workers. It is the only part that runs on trio.
- ``worker``, ``main``, ``worker_config``, ``frames``: a worker process, and its link to the node.
- ``calls``, ``problems``: a request, and its errors. ``log``, ``tls``, ``file_stat``: helpers.

Workers are separate processes that run on uvloop. Inside the trio node the same server is
eight times slower, and every query would compete with heartbeats for one interpreter.
"""
