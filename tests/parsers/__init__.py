"""Outside a sandbox, time and memory are linear in the bytes received.

:mod:`tests.parsers.table` lists the parsers of outside input, and :mod:`tests.parsers.cost` has the
bound. ``test_cost.py`` checks it with Hypothesis, and ``python -m tests.parsers`` with atheris.

See ``specs/design/security.md#linear-cost``.
"""
