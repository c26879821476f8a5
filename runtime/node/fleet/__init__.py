"""Runs one query on many databases of an application, and wakes none of them.

:mod:`runtime.common.operations.fleet` declares the endpoint, and ``query`` answers it page by page.
The databases are read by :mod:`runtime.node.scans`, with the messages of
:mod:`runtime.common.tasks.fleet` and the program :mod:`runtime.sandbox.query`.
"""
