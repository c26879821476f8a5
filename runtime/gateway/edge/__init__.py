"""Client connections, from the listening socket to an ASGI request, hardened against abuse.

- ``server``: uvicorn, graceful shutdown, CORS. ``listener``: accepts and sheds connections.
- ``connection``: timeouts and size limits. ``exchange``: one request and its response.
- ``parse_budget``: bounds parsing time. ``member_port``: connections of other gateways.
"""
