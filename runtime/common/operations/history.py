"""Declares what users and operators do with history. The
handlers are in :mod:`runtime.node.history.handlers`.

All that shows the past needs the scope ``admin``, because it shows deleted rows. A fork of the
present needs what a read of its source and the creation of its name need.
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta, Struct

from runtime.common.operations.declaration import (
    COPY_S,
    Arguments,
    Changed,
    Name,
    Named,
    OfApp,
    OneDatabase,
    Operation,
    RowCounts,
    Text,
)

NOW: Final = "now"
"""The point in a database's history that follows every acknowledged write."""

Point = Annotated[
    str,
    Meta(
        max_length=128,
        description="A point in the database's history: a position (3.1042), a duration ago (10m), "
        "a time with its zone (2026-01-31T12:00:00Z) or in Unix seconds, a bookmark, or now.",
    ),
]

_READ_PROBLEMS: Final = ("not-in-history",)
_CHANGE_PROBLEMS: Final = ("not-in-history", "conflict", "rejected")
_NOT_SERVED: Final = "may-have-committed"
"""The problem of a large database that was created or restored, but has not woken."""
_DATABASE: Final = {"database": "docs-example"}
_BOOKMARK: Final = _DATABASE | {"name": "before-deploy"}
_DROPPED: Final = {"name": "docs-example"}
"""The database that the example of ``POST /v1/database/drop`` has dropped."""

# The past of a database. These handlers are in ``handlers/past``.


class Search(Named, frozen=True):
    """Which writes to list."""

    grep: Annotated[
        str, Meta(max_length=1000, description="Only those whose SQL has this text, in any case.")
    ] = ""
    table: Annotated[
        str, Meta(max_length=256, description="Only those that changed rows of this table.")
    ] = ""
    min_rows: Annotated[
        int, Meta(ge=0, le=2**62, description="Only those that changed at least so many rows.")
    ] = 0
    cursor: Annotated[
        str, Meta(max_length=128, description="Only those before this position: `next_cursor`.")
    ] = ""
    limit: Annotated[int, Meta(ge=1, le=2**31 - 1, description="A page has at most 250.")] = 100


class HistoryWrite(Struct, frozen=True):
    """One request, or one transaction of a session. `tables` is null if its rows were not counted.
    `schema`: it has changed the schema."""

    request: str
    key: str
    statements: list[str]
    tables: dict[str, RowCounts] | None
    schema: bool


class HistoryEntry(Struct, frozen=True):
    """One entry of a database's log. Requests that were committed together share it. `time`: Unix
    seconds, by the cluster's time. `statements`: their beginnings, without arguments. `keys` and
    `requests`: the ids of the API keys and of the requests. `writes` has each request by itself."""

    position: str
    time: float
    statements: list[str]
    keys: list[str]
    requests: list[str]
    writes: list[HistoryWrite]


class HistoryPage(Struct, frozen=True):
    """Entries, newest first. `gaps`: the ranges that could not be searched. `next_cursor` is null
    on the last page."""

    entries: list[HistoryEntry]
    gaps: list[str]
    next_cursor: str | None


HISTORY: Final = Operation(
    name="history",
    access="database",
    takes=Search,
    gives=HistoryPage,
    timeout_s=COPY_S,
    path="history",
    summary="The writes of a database, newest first",
    reveals_data=True,
    audited=lambda _given: {},  # The search text may be a tenant's value.
    example=_DATABASE,
    problems=_READ_PROBLEMS,
    heavy=True,
)


class Resolve(Named, frozen=True):
    """Either a point in a database's history, or the state just ``before`` the write at a
    position."""

    at: Point = "now"
    before: Text = ""


class Resolved(Struct, frozen=True):
    """A `position` in the history of the database with this `id`."""

    id: str
    position: str


RESOLVE: Final = Operation(
    name="resolve",
    access="database",
    takes=Resolve,
    gives=Resolved,
    timeout_s=COPY_S,
    path="resolve",
    summary="The position of a time, of a bookmark, or of now",
    example=_DATABASE,
    problems=_READ_PROBLEMS,
)


class DeleteBookmark(Named, frozen=True):
    """``name``: that of a bookmark."""

    name: Text


class SetBookmark(DeleteBookmark, frozen=True):
    """Give a ``name`` to a point. A bookmark of that name is moved."""

    at: Point = "now"


SET_BOOKMARK: Final = Operation(
    name="bookmark",
    access="database",
    takes=SetBookmark,
    gives=Resolved,
    changes=True,
    timeout_s=COPY_S,
    path="bookmark",
    summary="Name a state, and keep it beyond the retention",
    example=_BOOKMARK,
    problems=_CHANGE_PROBLEMS,
    audited=lambda given: {"bookmark": given.name, "at": given.at},
)


class Bookmarks(Struct, frozen=True):
    """The positions of a database's bookmarks, by their names."""

    bookmarks: dict[str, str]


BOOKMARKS: Final = Operation(
    name="bookmarks",
    access="database",
    takes=Named,
    gives=Bookmarks,
    timeout_s=COPY_S,
    path="bookmarks",
    summary="The bookmarks of a database",
    example=_DATABASE,
    problems=_READ_PROBLEMS,
)


class Fork(Named, frozen=True):
    """Create the database ``name`` as a copy of ``database``. An ``at`` in the past needs the scope
    admin. ``ttl``: seconds, or a duration such as ``1h``, after which the fork is dropped."""

    name: Name
    at: Point = "now"
    ttl: float | str | None = None


class Forked(Struct, frozen=True):
    """The new database. `position`: that of its source which it has copied. `expires_at`: Unix
    seconds, or null for never."""

    database: str
    id: str
    position: str
    expires_at: int | None


FORK: Final = Operation(
    name="fork",
    access="database",
    takes=Fork,
    gives=Forked,
    changes=True,
    timeout_s=COPY_S,
    path="fork",
    summary="Create a database as a copy of another, now or at an earlier point",
    example=_DATABASE | {"name": "docs-example-fork", "ttl": "10m"},
    problems=(*_CHANGE_PROBLEMS, "exists", _NOT_SERVED),
    heavy=True,
    audited=lambda given: {"fork": given.name, "at": given.at, "ttl": given.ttl},
    creates=lambda given: given.name,
)


class Restore(Named, frozen=True):
    """Either the state ``at`` a point, or the one just ``before`` the write at a position."""

    at: Point = ""
    before: Text = ""


class Restored(Struct, frozen=True):
    """The database has the contents of `position` again. A restore to `undo` brings back all that
    it had before. `repeated`: a request with the same Idempotency-Key had already done this."""

    position: str
    undo: str
    repeated: bool


RESTORE: Final = Operation(
    name="restore",
    access="database",
    takes=Restore,
    gives=Restored,
    changes=True,
    timeout_s=COPY_S,
    path="restore",
    summary="Put a database back to an earlier state",
    example=_DATABASE | {"at": "before-deploy"},
    problems=(*_CHANGE_PROBLEMS, "idempotency-key-reused", _NOT_SERVED),
    keyed=True,
    audited=lambda given: {"at": given.at, "before": given.before},
)
"""No quota applies, because the rows were there before, and a restore may be what frees space."""


DELETE_BOOKMARK: Final = Operation(
    name="bookmark delete",
    access="database",
    takes=DeleteBookmark,
    gives=Resolved,
    changes=True,
    timeout_s=COPY_S,
    path="delete-bookmark",
    summary="Delete a bookmark",
    example=_BOOKMARK,
    problems=_CHANGE_PROBLEMS,
    audited=lambda given: {"bookmark": given.name},
)


PRESENT: Final = Operation(
    name="present", access="database", takes=Named, gives=Resolved, timeout_s=COPY_S
)
"""Like a resolution of now, but it fails rather than wake the database."""


class Materialize(Named, frozen=True):
    at: Point


class PastFile(Struct, frozen=True):
    path: str


MATERIALIZE: Final = Operation(
    name="materialize",
    access="database",
    takes=Materialize,
    gives=PastFile,
    timeout_s=COPY_S,
    heavy=True,
)
"""Builds a file with a past state, for a query or an export with ``at``."""


class Doing(Struct, frozen=True):
    """What the running import, fork, restore or undrop of a database is `doing`, for people. It is
    empty if none runs, and while an import's file is uploaded and checked."""

    doing: str


PROGRESS: Final = Operation(
    name="progress",
    access="admin",
    takes=OneDatabase,
    gives=Doing,
    path="database/progress",
    summary="What a long import, fork, restore or undrop is doing",
    example={"name": "docs-example-copy"},
)
"""The database need not exist yet. The handler is in ``handlers/serving``."""


# Dropped databases. These handlers are in ``handlers/dropped`` and ``handlers/erasure``.


class DroppedInfo(Struct, frozen=True):
    """A dropped database. `dropped`: Unix seconds. `size`: bytes. `complete`: most of its members
    are up and have it, so it comes back with every write."""

    app: str
    name: str
    incarnation: str
    dropped: int
    size: int
    complete: bool


DROPPED: Final = Operation(
    name="dropped",
    access="admin",
    takes=OfApp,
    gives=DroppedInfo,
    many=True,
    path="database/dropped",
    summary="Dropped databases that can be brought back",
)


class Undrop(OneDatabase, frozen=True, kw_only=True):
    """`incarnation`: which one, if several of this name were dropped. `into`: another name for it.
    `replace`: also if that name is taken. `force`: also if most of its members are missing, so that
    it may lack writes."""

    into: Text = ""
    replace: bool = False
    force: bool = False


UNDROP: Final = Operation(
    name="undrop",
    access="admin",
    takes=Undrop,
    gives=Changed,
    changes=True,
    timeout_s=COPY_S,
    path="database/undrop",
    summary="Bring a dropped database back",
    example=_DROPPED,
    problems=(_NOT_SERVED,),
)


class Erase(OneDatabase, frozen=True, kw_only=True):
    """All dropped databases of this name, or only the `incarnation`. `drop`: first drop the one
    that has the name now. Without `drop`, the request can be repeated until it is `done`."""

    drop: bool = False


class Erased(Changed, frozen=True):
    """`done`: no node has any of it, nor does the bucket. Otherwise the erasure goes on by itself.
    `forks`: the databases that began with its rows, dropped ones too. They are not erased."""

    done: bool
    forks: list[str]


ERASE: Final = Operation(
    name="erase",
    access="admin",
    takes=Erase,
    gives=Erased,
    changes=True,
    timeout_s=COPY_S,
    path="database/erase",
    summary="Erase a dropped database with its history, everywhere",
    example=_DROPPED,
)


# Lost machines. These handlers are in ``handlers/recovery`` and ``handlers/backups``.


class Recover(OfApp, frozen=True, kw_only=True):
    """Either one database, or `all` that have lost half of their replicas or more. `dry_run`: only
    list them. `without_bucket`: ignore the bucket, although it may have newer writes."""

    name: Text = ""
    all: bool = False
    dry_run: bool = False
    without_bucket: bool = False


class Recovered(Changed, frozen=True):
    """If `recovered`, `detail` says which writes may be lost. Otherwise it says why not."""

    app: str
    name: str
    recovered: bool


RECOVER: Final = Operation(
    name="recover",
    access="operator",
    takes=Recover,
    gives=Recovered,
    many=True,
    changes=True,
    timeout_s=COPY_S,
    path="database/recover",
    summary="Continue databases from a minority of their replicas, which may lose writes",
    example={"all": True, "dry_run": True},
)


class WaiveBackup(Arguments, frozen=True, kw_only=True):
    """`undo`: report a missing backup again."""

    undo: bool = False


WAIVE_BACKUP: Final = Operation(
    name="backup waive",
    access="operator",
    takes=WaiveBackup,
    gives=Changed,
    changes=True,
    path="backup/waive",
    summary="Accept that the cluster has no backup",
    example={"undo": True},
)


# The steps of an import, which its gateway authorizes and audits. These handlers are in
# ``handlers/imports`` and ``handlers/origins``.


class Stage(OneDatabase, frozen=True, kw_only=True):
    upload: Annotated[str, Meta(pattern=r"^[0-9a-f]{32}$")]
    """The name of its directory; see :mod:`runtime.common.machine.uploads`."""


class Import(OneDatabase, frozen=True, kw_only=True):
    """An origin that the node ``source`` has staged. ``size``: bytes."""

    history: Annotated[str, Meta(pattern=r"^staged-[0-9a-f]+$")]
    position: str
    source: str
    size: int
    replace: bool = False
    unless_after: str = ""
    """A position. If the database's log ends after it, nothing is replaced."""


STAGE_IMPORT: Final = Operation(name="import stage", access="node", takes=Stage, timeout_s=COPY_S)


IMPORT: Final = Operation(
    name="import", access="node", takes=Import, changes=True, timeout_s=COPY_S, audited=None
)


END_IMPORT: Final = Operation(name="import end", access="node", takes=Import)


CREATE_NEW: Final = Operation(
    name="create new", access="node", takes=OneDatabase, changes=True, audited=None
)
"""Creates an empty database, and fails if the name exists."""
