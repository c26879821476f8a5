"""Runs a real cluster under load and faults: ``python -m tests.harness``, or ``make chaos``.

The simulator only finds what its models contain. This run uses real processes, disks and networks,
and porcupine checks that what its clients saw is linearizable.

:mod:`chaos` has the clients, the schedule of faults and the checks. :mod:`machines`, :mod:`disks` and
:mod:`network` give each node a machine of its own, :mod:`faults` breaks those, and :mod:`journal`
records the run. A seed fixes what the run does, but not the timing, so a failure may take several
runs to reproduce. :mod:`power` aims power cuts at single operations on the same machines, and
:mod:`sick` checks that requests avoid a sick one. :mod:`storm` is a separate run, of overload without
faults.
"""
