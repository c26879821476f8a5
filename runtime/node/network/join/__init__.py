"""How a new machine gets the cluster's secret from a node, with a token.

Start with ``tokens``, which defines the token and the proofs that are sent in its place. ``server``
and ``client`` are the two sides of the exchange. ``peers`` lets machines that all run the same
command decide which of them founds the cluster.

See ``specs/design/security.md#joining-a-cluster``.
"""
