"""Reads, applies and rehearses migrations, for :mod:`runtime.node.migrations`.

- ``standing`` decides which migrations a database has, by Torpor's record and by ``tool_tables``.
  ``migrator`` applies the others. Start with these.
- ``connection`` is the subclass of a session's connection that can run the migrator.
- ``provisional`` applies them only for a reader, as ``pending`` does for a hibernating database.
- ``rehearsal`` is the program that tries migrations on databases without changing them.
  ``squash`` compares a squash with the migrations that it replaces.
- ``folders`` parses the folders of files that migration tools write.
- ``django_steps`` decides which of the steps that Django has pushed fit a database.
"""
