"""Reads, applies and rehearses migrations, for :mod:`runtime.node.migrations`.

- ``standing`` decides which migrations a database has, by Torpor's record and by ``tool_tables``.
  ``migrator`` applies the others. Start with these.
- ``connection`` gives the migrator to the SQL engine.
- ``rehearsal`` is the program of a scan, and ``folders`` reads what migration tools write.
"""
