"""The HTTP API, in Torpor's format, and in that of libSQL.

Start with ``routes``, which is the table of endpoints.

- ``app`` admits each request, and ``endpoint`` turns it into a call.
- ``handlers`` answers the endpoints for SQL and databases, and ``sessions`` that for sessions.
  ``bodies`` has their JSON types. ``statements`` converts SQL text and results.
- ``management`` makes an endpoint of each operation that a feature declares, which the node runs.
- ``transfers`` exports a database, and ``imports`` imports one. ``past`` reads earlier states.
- ``missing`` serves a database that does not exist yet, and ``revert`` undoes a request.
- ``tokens`` issues and revokes tokens. ``auditing`` and ``polls`` pass audit entries and long polls
  to the node.
- ``hrana/`` is libSQL's protocol, and ``platform`` is Turso's Platform API.
- ``copies/`` serves local copies: Turso Sync, and libSQL's embedded replicas.
- ``openapi`` serves ``/docs``, ``console`` serves the web console, and ``metrics`` counts requests.
"""
