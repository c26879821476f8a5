"""Runs nodes in subprocesses, for ``torpor up``, the demo and the tests.

``node`` starts and stops one of them, and ``cluster`` forms a cluster of several.
"""
