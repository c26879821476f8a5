"""Scenarios: complete descriptions of a run, stored as YAML. Read ``scenario``, then ``play``.

- ``scenario``, ``loader``, ``writer``: the data, and its YAML form.
- ``play``: runs one, using ``preload``, ``workload``, ``faults`` and ``expect``.
- ``report``: prints the outcome.
"""
