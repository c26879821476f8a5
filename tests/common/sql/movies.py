"""A schema with each kind of libSQL's vector indexes, and some rows."""

MOVIES = (
    "CREATE TABLE movies (title TEXT, year INT, e F32_BLOB(3))",
    "CREATE INDEX by_angle ON movies (libsql_vector_idx(e))",
    "CREATE INDEX by_length ON movies (libsql_vector_idx(e, 'metric=l2', 'max_neighbors=9'))",
    "CREATE INDEX recent ON movies (libsql_vector_idx(e)) WHERE year > 2000",
    (
        "INSERT INTO movies VALUES ('a', 1990, vector32('[1,0,0]')), ('b', 2005, vector32('[9,1,0]')),"
        " ('c', 2010, '[1,1,0]'), ('d', 2020, vector32('[0,0,1]')), ('e', 2021, NULL)"
    ),
    "CREATE TABLE keyed (name TEXT PRIMARY KEY, e FLOAT64(2)) WITHOUT ROWID",
    "INSERT INTO keyed VALUES ('x', vector64('[1,0]')), ('y', vector64('[0,1]'))",
    "CREATE INDEX of_keyed ON keyed (libsql_vector_idx(e))",
)
