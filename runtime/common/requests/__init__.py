"""How a request is described, limited and rejected.

The gateway, the node and the command line all use these declarations.

- ``calls`` describes a request while it is served: its caller, its limits, and whether it may have
  written.
- ``problems`` lists the ways in which a request can fail.
- ``rates`` limits how many requests a client or a peer may send, and ``shares`` divides a worker's
  resources fairly among tenants.
"""
