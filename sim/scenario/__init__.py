"""Scenarios: complete descriptions of a run, stored as YAML. Read ``scenario``, then ``play``.

- ``scenario``, ``loader``, ``writer``: the data, and its YAML form.
- ``play``: runs one, using ``preload``, ``workload``, ``faults``, ``forks`` and ``expect``.
- ``report``: prints the outcome, and the lifecycle that ``states`` has recorded.
"""
