"""Requests, errors and time by database and by normalized statement (decision 0081).

- ``normalization``: removes the values from a statement.
- ``tally``: the counts, which a gateway worker collects and reports to its node.
- ``store``: what a node keeps of them, within a bound. :mod:`runtime.monitoring.top` sums up the
  stores of all nodes.

A worker imports the first two, so they load nothing that is slow to import.
"""
