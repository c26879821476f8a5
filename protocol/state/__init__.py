"""What a node holds in memory, as plain values. Begin with ``node`` and ``replica``.

``rounds`` has the requests in flight, ``catalog`` the directory's indexes, ``clocks`` its causal
context. ``durable`` lists what must be on disk, and ``founding`` has the first rows of a new
cluster.
"""
