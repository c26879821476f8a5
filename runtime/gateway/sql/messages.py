"""The messages between a worker and its sandboxes, in MessagePack.

The worker sends a :class:`Run` and gets a :class:`Reply`. It trusts nothing in a reply: answers go
only to the application that the sandbox serves, and :mod:`runtime.gateway.sql.batch` writes the SQL
for a change set from names and values.
"""

from __future__ import annotations

from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta, Raw, Struct

STATE: Final = "sqlite_torpor"
"""The table with the one row of a database's fencing token and settings. Schema tools skip names
that begin with ``sqlite_``."""
MISSED: Final = -1
"""In the column ``writer`` of that table: this replica missed a batch, and applied later ones."""
KEYS: Final = "sqlite_torpor_keys"
"""The table of idempotency keys."""
MIGRATIONS: Final = "_torpor_migrations"
"""The table of the migrations that a database has; see
:mod:`runtime.gateway.session.migration_record`."""
MIGRATIONS_SQL: Final = (
    f"CREATE TABLE {MIGRATIONS} (number INTEGER NOT NULL, name TEXT NOT NULL, "
    "checksum TEXT NOT NULL, digest TEXT NOT NULL, at TEXT NOT NULL, applied_by TEXT NOT NULL)"
)
"""``at``: UTC. ``applied_by``: ``torpor``; or ``tool`` or ``baseline``, if the database had the
migration before, and its statements have not run."""
RESERVED: Final = (STATE, "_torpor_")
"""Clients cannot create or write tables with these prefixes."""
BEHIND: Final = "schema-behind"
RAW_TEXT: Final = 1
"""The MessagePack extension type for a text that is not UTF-8."""


class Limits(Struct, frozen=True):
    """The limits of every sandbox of a worker. Sizes are in bytes."""

    rows: int
    """Of one result."""
    result_bytes: int
    """Of all results of one request, as JSON."""
    change_bytes: int
    """Of the change set of one transaction."""
    memory_bytes: int
    database_bytes: int
    """Of a database file; 0: no limit."""
    depth: int
    parameters: int


class Statement(Struct, frozen=True, array_like=True):
    """One statement. ``verb``: see :func:`runtime.gateway.sql.lexer.verb`. ``entry``: the index of
    the client's text that it is part of; -1 if the gateway has added it."""

    sql: str
    verb: str
    args: list[Any] | dict[str, Any] | None = None
    entry: int = -1


class Form(Struct, frozen=True, array_like=True):
    """How results are written as JSON."""

    rows: bool = False
    """Rows are arrays, with ``columns`` and ``types`` beside them. Otherwise they are objects."""
    big_integers_as_text: bool = False
    rqlite: bool = False
    """As rqlite writes them. The remaining members are its options."""
    blob_array: bool = False
    timings: bool = False
    hrana: bool = False
    """As members of Hrana's ``StmtResult``. The columns are among the counts."""


class State(Struct, frozen=True, forbid_unknown_fields=True):
    """What a connection remembers between its statements, besides a transaction and temporary
    tables. The client keeps it, so an idle session holds nothing on a node."""

    pragmas: dict[str, str] = {}
    last_insert_rowid: Annotated[int, Meta(ge=-(2**63), le=2**63 - 1)] = 0
    changes: Annotated[int, Meta(ge=0, le=2**62)] = 0
    total_changes: Annotated[int, Meta(ge=0, le=2**62)] = 0


class Failure(Struct, frozen=True, omit_defaults=True):
    """An error. ``type``: that of a problem document. ``code``: SQLite's extended result code."""

    type: str
    detail: str
    code: str = ""


class Request(Struct, array_like=True):
    """The statements of one client, which run in order."""

    statements: list[Statement]
    form: Form = Form()
    state: State | None = None
    """None: the client has no session, so nothing outlives the request."""
    implicit: bool = False
    """The gateway has begun the transaction, not the client."""
    keep_going: bool = False
    """An error ends only its entry, and is that entry's result."""
    fetch: int = 0
    """The last statement returns at most this many rows, and keeps its cursor. 0: all rows."""
    key: str = ""
    """If this idempotency key is stored, nothing runs."""
    rejected: Failure | None = None
    """Otherwise it fails with this, and nothing runs."""
    seconds: float = 0.0
    """How long it may take."""
    serial: int = 0
    """If not 0, ``key`` is used for one request after another, and this numbers them. The request
    also runs if the key is stored with a lower number."""
    schema: tuple[int, str] = (0, "")
    """It fails with :data:`BEHIND` unless the database has the migration with this number, and with
    this digest if that is not empty."""
    closes: bool = False
    """The client discards its ``state`` after this request."""
    counters_known: bool = True
    """False: the client has not written with this ``state``. libSQL's clients begin a new one for
    each statement, so ``last_insert_rowid()`` would miss the insert that the program means."""


class Position(Struct, frozen=True, array_like=True):
    """How far a replica is: the epoch of the newest writer, and how many batches it has applied."""

    epoch: int = 0
    batches: int = 0


class Run(Struct, array_like=True):
    """Requests for one database."""

    source: str
    """Identifies the database's files. The sandbox requests them if it lacks them."""
    requests: list[Request]
    """None at all: the sandbox closes the files, and does not reply."""
    lock: Position | None = None
    """The caller holds the write lock, and the replica has to be at exactly this position."""
    batches: int = 0
    """Without the lock: the replica has to have at least this many batches."""
    session: Literal["", "open", "resume"] = ""
    """Empty: the requests are independent. Otherwise there is one, a step of a session."""


class Result(Struct, frozen=True, array_like=True):
    """The result of one statement, as members of a JSON object. Either part may be empty."""

    counts: bytes = b""
    rows: bytes = b""

    def json(self, *more: bytes) -> bytes:
        """The JSON object, with ``more`` members."""
        return b"{%b}" % b",".join(filter(None, (self.counts, self.rows, *more)))


class Outcome(Struct, array_like=True):
    """What became of one request: a result for each statement before the one that failed."""

    results: list[Result] = []
    error: Failure | None = None
    state: State | None = None
    stored: tuple[str, bytes] | None = None
    """The digest and the encoded outcome that its idempotency key has. Nothing has run."""
    repeated: bool = False
    """It is the stored outcome of an earlier request."""

    @property
    def behind(self) -> bool:
        """Nothing has run, because the database lacks :attr:`Request.schema`."""
        return self.error is not None and self.error.type == BEHIND


Status = Literal["done", "files", "lock", "behind", "diverged", "fenced", "aborted"]
"""``files``: the sandbox waits for the database's open files. ``lock``: the next statement needs
the write lock. ``behind``: the replica has not reached the position yet. ``diverged``: it has
missed a batch. ``fenced``: it shows a newer writer.
``aborted``: nothing of this run counts, because of the request that the last outcome stands for;
without an error, that request has only taken too long to share a batch."""


class Reply(Struct, array_like=True):
    """The response to a :class:`Run`. Requests without an outcome have not run."""

    status: Status
    outcomes: list[Outcome] = []
    changes: list[Raw] = []
    """What has been committed in the session's memory: each is an encoded :data:`Change`."""
    in_transaction: bool = False
    pinned: bool = False
    """The session keeps its snapshot for the next step."""
    cursor: bool = False
    temporary: bool = False
    """The session has temporary objects."""


# Change sets.


class Rows(Struct, array_like=True, tag=0):
    """Rows of one table are deleted, then others are stored. Both lists are flat."""

    table: str
    triggered: bool
    """The table has triggers. They have already done their work."""
    key: list[tuple[str, str]]
    """The name and the collation of each column that identifies a row."""
    deleted: list[Any] | None
    """None: all rows."""
    columns: list[str]
    values: list[Any]


class Computed(Struct, array_like=True, tag=6):
    """The values that stored generated columns and indexes must have for some rows. ``values`` is
    flat: for each row its key, then the value of each expression."""

    table: str
    key: list[tuple[str, str]]
    expressions: list[str]
    values: list[Any]


class Sequences(Struct, array_like=True, tag=1):
    """All rows of ``sqlite_sequence`` for these names, as (rowid, name, seq). None: for all."""

    names: list[str] | None
    rows: list[tuple[int, Any, Any]]


class Definition(Struct, frozen=True, array_like=True):
    """A row of ``sqlite_schema``."""

    type: Literal["table", "index", "view", "trigger"]
    name: str
    table: str
    root: int
    sql: str | None


class Schema(Struct, array_like=True, tag=2):
    """How one statement has changed ``sqlite_schema``."""

    dropped: list[Definition]
    created: list[Definition]
    edited: list[tuple[str, Definition]]
    """The old name, and the new row."""
    dropped_column: tuple[str, str] | None = None
    """Table and column."""


class Header(Struct, array_like=True, tag=3):
    """A number in the header of the database file."""

    name: Literal["user_version", "application_id"]
    value: int


class Text(Struct, array_like=True, tag=4):
    """A large change that every replica computes from its statement. ``count``: of its rows."""

    sql: str
    args: list[Any]
    count: int


class Vacuum(Struct, array_like=True, tag=5):
    """The file is rebuilt after the batch."""


Change = Rows | Computed | Sequences | Schema | Header | Text | Vacuum

encode: Final = msgspec.msgpack.Encoder().encode
