"""Power cuts that are aimed at each operation that changes files: ``make power``.

:mod:`run` has the cluster, the cut and the checks. :mod:`operations` has one function for each
operation, which prepares it, has it cut, and says what must be true afterwards.
"""
