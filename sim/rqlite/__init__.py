"""A model of rqlited.

The scripts of ``tests/scripts`` play the same on the model and on the real rqlited, and compare
them. Read from the ground up: ``entries``, ``disk``, ``host``, ``member``, ``raft``, ``forward``,
``rqlited``, ``snapshots``.
"""
