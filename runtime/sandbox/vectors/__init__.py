"""Vector search: sqlite-vec, and the vector functions and indexes of libSQL.

- ``extension``: loads sqlite-vec.
- ``values``: libSQL's six formats of a vector, and the functions that convert and compare them.
- ``index``: ``libsql_vector_idx`` and ``vector_top_k``, and the placeholders of indexes in exports.

See ``specs/design/writes.md#vector-indexes``.
"""
