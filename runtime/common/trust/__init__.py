"""The credentials by which a cluster and its clients recognise each other.

The node issues and distributes them, and the gateway workers check them.

- ``credentials`` has the keys of the cluster's CA and of tokens. :mod:`torpor.pins` recognises a CA
  by its hash.
- ``key_ring`` has API keys, and ``tokens`` has JSON Web Tokens. ``claims`` decides what a token
  opens.
- ``tls`` secures the links between gateways.
"""
