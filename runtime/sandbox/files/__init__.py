"""The programs that import and export a database. :mod:`runtime.gateway.pool.files` starts them.

An import begins with ``import_build``, which builds a new file from the upload.

- ``import_check`` validates the upload, and ``import_libsql`` converts what only libSQL has.
- ``import_verify`` checks that the new file works, and ``import_wrap`` stores it in an outer file.
- ``export`` writes a database as a plain file, or with ``dump`` as SQL.
- ``sqlite_file`` opens SQLite files for both imports and exports.
"""
