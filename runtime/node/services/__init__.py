"""The interface between the node and its features, and the services on which all of them rely.

- ``service`` is what a feature gives to the node, and ``local_node`` is what it gets. Start there.
- ``audit`` is the audit log.
- ``cluster_time`` derives one time from the nodes' wall clocks.
"""
