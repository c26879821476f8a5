"""Evens out the load of the nodes, for example after a new one has joined.

- ``rebalance`` moves hibernating replicas, by a reconfiguration. Begin there.
- ``rebalance_awake`` moves awake replicas by a change of membership, and hands over leaders.
"""
