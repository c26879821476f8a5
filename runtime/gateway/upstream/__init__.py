"""A worker's HTTP client, for rqlited and for the gateways of other nodes.

``client`` sends requests, ``pool`` hands out connections, and ``connection`` is one of them.
"""
