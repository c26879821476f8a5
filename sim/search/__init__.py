"""Searches for failures in many runs. Read ``fuzz`` first.

- ``fuzz``, ``coverage``, ``shrink``: run generated seeds, count rare paths, minimize a failure.
- ``sweep``: kills a process at every effect of one scenario.
- ``determinism``: compares one scenario in two processes.
- ``workers``: the process pool.
"""
