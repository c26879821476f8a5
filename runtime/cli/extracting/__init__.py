"""``torpor extract``: writes plain SQLite files from a stopped node's files, or from a bucket.

``sources`` rebuilds the outer file of each database, and ``command`` exports it."""
