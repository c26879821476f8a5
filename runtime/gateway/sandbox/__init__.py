"""Confined processes that handle client input, and may die without harm to others.

Native code runs SQL and checks files. One input can make it run for hours, exhaust memory or crash,
which in a worker would hit all its clients. ``session/`` is the program that runs SQL here.

- ``limits``: the confinement. ``processes``, ``fork_server``: a pool of forked processes.
- ``child``, ``framing``: the socket to a process, on the worker's side and on its own.
- ``files``: starts import checks and exports. ``import_check``: validates an uploaded file.
- ``dump``: a database as SQL. ``import_plan``: staged imports. ``sqlite_file``: opens a file.
"""
