"""``torpor import``: brings a SQLite file, or what an rqlite has left, into a database (R80).

Read ``command`` first. ``sources`` makes a SQLite database of what was named, ``reading`` checks
it, and ``sending`` gives it to a gateway."""
