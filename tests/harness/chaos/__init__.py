"""Checks that what clients see is linearizable while machines, networks and disks fail.

:mod:`workload` is the run, and :mod:`schedule` chooses and injects its faults. :mod:`clients` record
a :mod:`history`, which :mod:`checker` hands to porcupine. :mod:`healing` checks the cluster after
the last fault, and :mod:`past` the states that it restores."""
