"""The console and the metrics of a node, served by a process of their own.

It queries the node over the same socket as the ``torpor`` command. Read ``app`` first. ``page/`` is
what a browser gets, without any build.
"""
