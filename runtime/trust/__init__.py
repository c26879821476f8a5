"""How clients and joining machines recognise their cluster.

``credentials`` has the keys of the cluster's CA and of tokens. :mod:`torpor.pins` recognises a CA
by its hash.
"""
