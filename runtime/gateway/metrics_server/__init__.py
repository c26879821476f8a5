"""Serves a node's metrics to Prometheus, from a process of its own (R62).

Start with ``exposition``, which lists the metrics. :mod:`runtime.node.admin.metrics` starts the
process, whose program is ``__main__``. The process queries the node over the same socket as the
``torpor`` command, and ``cache`` lets several scrapes share one response of the node.
"""
