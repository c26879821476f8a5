"""Runs one query on many databases of an application, and wakes none of them.

``operations`` declares the endpoint, and ``query`` answers it page by page. The databases are read
by :mod:`runtime.scans`, with the messages of ``tasks`` and the program
:mod:`runtime.sandbox.query`.
"""
