"""Runs real clusters under load and faults: ``python -m tests.harness WORKLOAD``.

The simulator only finds what its models contain. These runs use real processes, disks and networks,
and check what clients saw. There are four workloads:

- :mod:`chaos`: machines and networks fail, and porcupine checks that the history is linearizable.
- :mod:`endure`: large writes, long reads and faults for hours; every row and file is compared.
- :mod:`storm`: more databases than the machine can keep awake. The overload has to pass.
- :mod:`neighbour`: one application attacks, and the reads of another have to stay fast.

They share :mod:`run` (setup, cleanup, report), :mod:`cluster` and :mod:`network` (the machines),
:mod:`faults`, :mod:`clients` and :mod:`journal`. A seed fixes what a workload does, but not the
timing, so a failure may take several runs to reproduce.
"""
