"""The world of real machines: trio, rqlited, HTTP. It feeds the protocol its inputs and carries its
effects out.

- :mod:`node` is the process of a node. It uses :mod:`transport` (to other nodes), :mod:`rqlited`
  (the databases), :mod:`gateway` (the clients' requests), :mod:`machine` and :mod:`settings`.
- :mod:`cli` is the command ``torpor``, and :mod:`demo` is ``make run``.
- ``client/`` is a distribution of its own, with the package ``torpor``.
"""

__version__ = "0.1.0"
