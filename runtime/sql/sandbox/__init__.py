"""Confined processes that handle client input, and may die without harm to others.

Native code runs SQL and checks files. One input can make it run for hours, exhaust memory or crash,
which in a worker would hit all its clients. :mod:`runtime.sql.session` is the program that runs SQL
here. Start with ``limits``, which says what such a process may do.

- ``limits``: the confinement. ``processes``, ``fork_server``: a pool of forked processes.
- ``child``, ``framing``: the socket to a process, on the worker's side and on its own.
- ``files``: starts imports and exports. ``sqlite_file``: opens a file.
- ``import_check``: validates an uploaded file. ``import_build``: builds a new one from it.
  ``import_verify``: checks whether that works. ``import_findings``: the result of the checks.
  ``import_wrap``: stores the new file in an outer file.
- ``export``: writes a database as a plain file.
"""
