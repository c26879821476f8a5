"""Loads sqlite-vec, the extension that provides ``vec0`` tables and the ``vec_`` functions."""

from __future__ import annotations

import importlib.util
from pathlib import Path
from typing import Any, Final

import apsw


def _library() -> str:
    package = importlib.util.find_spec("sqlite_vec")  # Importing the package would load numpy.
    assert package is not None
    return str(Path(str(package.origin)).with_name("vec0.so"))


_LIBRARY: Final = _library()


def load(db: Any) -> None:
    """Load the sqlite-vec extension into a connection."""
    db.enable_load_extension(True)
    db.load_extension(_LIBRARY, "sqlite3_vec_init")
    db.enable_load_extension(False)


EMPTY: Final[Any] = apsw.Connection(":memory:")
"""A connection without tables, for calling the extension's functions. It also keeps the library
loaded, which a confined process could not open again."""
load(EMPTY)
