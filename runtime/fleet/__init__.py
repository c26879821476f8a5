"""Runs one query on many databases of an application, and wakes none of them.

``operations`` declares the endpoint, and ``query`` answers it page by page. The databases are read
by :mod:`runtime.migrations.scans`, as for a rehearsal.

See ``specs/design/migrations.md#scans``.
"""
