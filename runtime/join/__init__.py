"""How a new machine gets the cluster's secret from a node, with a token (decision 0068).

- ``tokens``: the token, and the proofs that are sent in its place.
- ``server``, ``client``: the two sides of the exchange.
"""
