"""The summary and a working example of each endpoint, for ``/docs`` (R25).

The page lists them in this order. Sent from top to bottom, those before the management API leave
only the imported database and, for a while, the fork behind.
"""

from __future__ import annotations

from typing import Any, Final

from runtime.operations import OPERATIONS

_DATABASE: Final = {"database": "docs-example"}
_BOOKMARK: Final = _DATABASE | {"name": "before-deploy"}
_CREATE: Final = "CREATE TABLE IF NOT EXISTS notes (id INTEGER PRIMARY KEY, text TEXT)"
_INSERT: Final = {"sql": "INSERT INTO notes (text) VALUES (?)", "args": ["Hello"]}
_SELECT: Final = "SELECT * FROM notes"

EXAMPLES: Final[dict[str, tuple[str, dict[str, Any]]]] = {
    "create": ("Create a database, unless it exists", _DATABASE),
    "create-table": ("Create a table", _DATABASE | {"schema": _CREATE}),
    "sql": ("Any statement", _DATABASE | _INSERT | {"sql": f"{_INSERT['sql']} RETURNING *"}),
    "query": ("Read", _DATABASE | {"sql": _SELECT}),
    "exec": ("Write", _DATABASE | _INSERT),
    "transaction": (
        "Several statements, all or nothing",
        _DATABASE | {"queries": [_INSERT, _SELECT]},
    ),
    "session": (
        "Statements of a connection: BEGIN and COMMIT, pragmas, temporary tables, cursors",
        _DATABASE | {"queries": ["BEGIN IMMEDIATE", _INSERT, "COMMIT"]},
    ),
    "settings": ("Read or change the settings of a database", _DATABASE),
    "schema": ("The tables of a database", _DATABASE),
    "list": ("The databases that the key opens", {}),
    "info": ("The id of a database, and whether it hibernates", _DATABASE),
    "create-token": (
        "Issue a token for one database",
        _DATABASE | {"scope": "read", "expires_in": "1h"},
    ),
    "revoke-tokens": ("Revoke all tokens of a database", _DATABASE),
    "export": ("The database as an SQLite file", _DATABASE),
    "import": (
        "Create or replace a database from an SQLite file",
        {"database": "docs-example-copy"},
    ),
    "history": ("The writes of a database, newest first", _DATABASE),
    "resolve": ("The position of a time, of a bookmark, or of now", _DATABASE),
    "bookmark": ("Name a state, and keep it beyond the retention", _BOOKMARK),
    "bookmarks": ("The bookmarks of a database", _DATABASE),
    "fork": (
        "Create a database as a copy of another, now or at an earlier point",
        _DATABASE | {"name": "docs-example-fork", "ttl": "10m"},
    ),
    "restore": ("Put a database back to an earlier state", _DATABASE | {"at": "before-deploy"}),
    "delete-bookmark": ("Delete a bookmark", _BOOKMARK),
    "drop-table": ("Drop a table", _DATABASE | {"table_name": "notes"}),
    "drop": ("Drop a database, with its data", _DATABASE),
    **{f"admin/{o.path}": (o.summary, o.example) for o in OPERATIONS.values() if o.path},
    "/healthz": ("Whether this worker serves", {}),
    "/readyz": ("Whether requests should be sent to it", {}),
}
"""By the path of the endpoint."""
