"""The interface between the node and its features, and the services on which all of them rely.

- ``service`` is the interface that a feature implements for the node. ``local_node`` gives a
  feature access to the engine, the network and the other features. Start with these two.
- ``audit`` is the audit log.
- ``cluster_time`` derives one time from the nodes' wall clocks.
- ``sweeps`` keeps the jobs that visit every replica from running at the same time.
"""
