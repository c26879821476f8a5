"""Undoes one request and keeps all later writes, or changes nothing.

A revert runs in the sandbox of a session, and keeps its rows in temporary tables. So one path
serves one row and millions, and memory does not grow with their number.

- ``steps`` handles the messages of :mod:`runtime.common.sql.reverts`. Start here.
- ``changes`` stores what the request and the later writes have changed in one table.
- ``conflicts`` finds the rows that cannot be put back.
- ``writes`` puts the other rows back.
- ``triggers`` lets triggers validate those rows, and write virtual tables.
- ``contents`` checks what those triggers have written.

See ``specs/design/history.md#reverts``.
"""
