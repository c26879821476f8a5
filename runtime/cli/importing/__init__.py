"""``torpor import``: brings a SQLite file, or what an rqlite has left, into a database (R80).

``sources`` makes a SQLite file of what was named, and ``command`` uploads it."""
