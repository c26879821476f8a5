"""``torpor extract``: writes plain SQLite files from a stopped node's files, or from a bucket.

``sources`` rebuilds each database's outer file, which is the file that rqlited replicates and whose
rows hold the tenant's pages. ``command`` converts that into a plain SQLite file."""
