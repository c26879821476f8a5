"""Serves a node's metrics to Prometheus, from a process of its own (R62).

It queries the node over the same socket as the ``torpor`` command.
"""
