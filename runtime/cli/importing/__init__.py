"""``torpor import``: brings files, scripts, libSQL databases or an rqlite's data into Torpor (R80).

``sources`` makes a SQLite file of what was named, with the help of ``scripts`` and ``download``.
``conversions`` finds the values whose type a script changes. ``report`` describes the file, and
``command`` uploads it. ``folders`` lists many sources."""
