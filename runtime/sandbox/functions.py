"""The functions and modules that a tenant's SQL has beyond SQLite's own.

A table, index, view or trigger may use them, so every connection that opens a tenant's database
needs them."""

from __future__ import annotations

import re
from typing import Any, Final

import apsw

from runtime.sandbox.vectors import extension, index, values

MODULES: Final = (
    *("fts3", "fts4", "fts4aux", "fts5", "fts5vocab"),
    *("rtree", "rtree_i32", "geopoly", "vec0"),
)
"""The modules of the virtual tables that a database may have."""
QUERYABLE_MODULES: Final = (
    *MODULES,
    *("json_each", "json_tree", "jsonb_each", "jsonb_tree", "vec_each"),
    index.SEARCH,
)
"""The modules that a tenant's statements may use: :data:`MODULES`, and table-valued functions."""
FORBIDDEN_FUNCTIONS: Final = ("load_extension", "fts3_tokenizer")
"""The functions of SQLite that tenants may not call, because they give access to things outside the
database."""
_POSIX_CLASS: Final = re.compile(r"\[:\^?[a-z]{4,6}:\]")


def add_functions(db: Any) -> None:
    """Give a connection sqlite-vec, libSQL's vector functions and REGEXP."""
    extension.load(db)
    values.add_functions(db)
    index.add_functions(db)
    db.create_scalar_function("regexp", _regexp, 2, flags=apsw.SQLITE_INNOCUOUS)


def _regexp(pattern: Any, value: Any) -> bool | None:
    """Implement ``value REGEXP pattern``. SQLite leaves this to the application. This uses Python's
    regular expressions, as Django and SQLAlchemy do. Turso uses PCRE, which has a few more
    features."""
    if pattern is None or value is None:
        return None
    pattern, value = (
        operand.decode() if isinstance(operand, bytes) else str(operand)
        for operand in (pattern, value)
    )
    if _POSIX_CLASS.search(pattern):  # Python would misread it as a set of characters.
        raise apsw.SQLError("REGEXP has no classes such as [:alpha:]")
    try:
        return re.search(pattern, value) is not None
    except (re.error, OverflowError, RecursionError) as error:
        raise apsw.SQLError(f"REGEXP: {error}") from None
