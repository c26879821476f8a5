"""``torpor import``: brings files, scripts, libSQL databases or an rqlite's data into Torpor (R80).

``sources`` turns the source that the user has named into a SQLite file, with the help of
``scripts`` and ``download``. ``conversions`` finds the values whose type changes when a script
runs. ``report`` describes the file, and ``command`` uploads it. ``folders`` lists the files of a
folder that has one for each tenant."""
