"""Declares the operations that a node itself answers, such as a fork or the creation of a key.

Start with ``declaration``, which says what an operation is. ``registry`` lists all of them by name.
The other files have the operations of one feature each, whose handlers are in the folder of the
same name in :mod:`runtime.node`:

- ``admin`` manages databases, keys and nodes.
- ``changes`` shows the rows of a write, and has the change feed.
- ``fleet`` runs a query across databases.
- ``history`` restores, forks and imports databases.
- ``migrations`` is behind ``torpor migrate``.
- ``statistics`` is behind ``torpor top``.
"""
