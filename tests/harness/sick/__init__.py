"""One of three machines is sick, but not dead: ``python -m tests.harness.sick``, or ``make sick``.

:mod:`cases` has the faults, :mod:`load` the tenants and their requests, :mod:`readiness` follows
``/readyz`` and the load balancer, and :mod:`run` plays a case and checks it.
"""
