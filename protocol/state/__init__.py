"""What a node holds in memory, as plain values. Begin with ``node`` and ``replica``.

``rounds`` has the operations that are under way, and ``catalog`` the indexes of the directory.
``clocks`` has the causal context, which says which creations a node has seen. ``durable`` lists
what must be on disk, and ``founding`` has the first rows of a new cluster.
"""
