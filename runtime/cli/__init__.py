"""The commands of ``torpor`` that need the server's package. All others are in :mod:`torpor.cli`,
which finds these by the entry points in ``pyproject.toml``.

- ``start_commands`` runs nodes, with the help of ``up``.
- ``importing/`` imports a database, and ``extracting/`` makes SQLite files with no node running.
- ``simulator_commands`` has the commands that start the simulator.
- ``spawned/`` runs nodes in subprocesses, for ``torpor up``, the demo and the tests.
- ``demo/`` is the demo that ``make run`` starts.
"""
