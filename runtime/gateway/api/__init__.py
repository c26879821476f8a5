"""The HTTP API, in Torpor's format and in rqlite's.

- ``app``: admits each request. ``endpoint``: from a request to a call. ``routes``: the table.
- ``handlers``: SQL and databases. ``sessions``: the endpoint of sessions.
- ``hrana``: libSQL's protocol. ``past``: restores and forks. ``console``: the web console.
- ``transfers``, ``imports``: export and import. ``rqlite_interface``: rqlite's own API.
- ``management``: the endpoints of :mod:`runtime.operations`, which the node runs.
- ``tokens``: issuing and revoking tokens. ``platform``: Turso's Platform API, on top of the others.
- ``bodies``: JSON types. ``statements``: from SQL text to statements, and from results to JSON.
- ``openapi``, ``examples``: the page at ``/docs``. ``metrics``: request counters.
"""
