"""Runs the engine on real machines: feeds it inputs and executes its effects, with trio.

- :mod:`node` is the node process. It uses :mod:`transport` (to other nodes), :mod:`rqlited` (the
  databases), :mod:`gateway` (client requests), :mod:`join` (new machines), :mod:`machine` and
  :mod:`settings`.
- :mod:`pages` stores a tenant's database in the file that rqlited replicates.
- :mod:`monitoring` and :mod:`metrics` observe it. ``console/`` has the web console's files.
- :mod:`cli` is the command ``torpor``, and :mod:`demo` is ``make run``.
- ``client/`` is a distribution of its own, with the package ``torpor``."""

__version__ = "0.3.0"
