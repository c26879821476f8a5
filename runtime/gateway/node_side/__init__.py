"""The node's side of the gateway, on trio.

- ``workers``: supervises the workers, and exchanges frames with them. ``process``: one of them.
- ``bind``: listening sockets. ``settings``: a worker's configuration.
- ``certificates``: TLS between gateways. ``public_tls``: reloads the operator's certificate for
  clients. ``cluster_ca``: issues one otherwise.
"""
