"""The one type of all SQL requests, their outcomes, and the messages that carry them to a sandbox.

The worker sends a :class:`SandboxJob` and gets a :class:`Reply`, in MessagePack. It trusts nothing
in a reply: answers go only to clients of the database that the sandbox serves, and
:mod:`runtime.common.sql.batch` passes a change set to rqlited as arguments.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache
from operator import attrgetter
from typing import Annotated, Any, Final, Literal, TypeVar

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import force_setattr, replace

from protocol.wire.versions import Since
from runtime.common.pages import trail
from runtime.common.pages.layout import PAGE, AppliedMigration, Edits
from runtime.common.requests.problems import is_known
from runtime.common.sql.lexer import WRITES

BEHIND: Final = "schema-behind"
FORBIDDEN: Final = "forbidden"
STAGE_BYTES: Final = 512 << 10
"""A change set is divided into stages of about this size. Each is one entry of the Raft log, of
which rqlited keeps the last hundreds in memory."""
GROUP: Final = 128
"""The most requests in one :class:`SandboxJob`."""
QUICK_S: Final = 0.01
"""The CPU time for a group of reads."""
DETAIL_CHARACTERS: Final = 2000
"""The longest message of an error."""
PRAGMA_CHARACTERS: Final = 64
"""The longest value of a pragma that a session remembers."""
SAFE_INTEGER: Final = 2**53 - 1
"""A JavaScript number holds every integer up to this one."""
EFFECT_BYTES: Final = 512 << 10
"""The rows that a request has changed are recorded only up to this size, as JSON."""
EFFECT_TABLES: Final = 256
EFFECT_NAME: Final = 256
"""An effect has at most so many tables, and so many characters in the name of each."""
MAX_COPY_PAGES: Final = (1 << 25) - 1
"""The largest database that can have a local copy, in pages. That is 128 GiB."""

T = TypeVar("T")
Consistency = Literal["weak", "strong", "none"]
_Short = Annotated[str, Meta(max_length=PRAGMA_CHARACTERS)]


class Statement(Struct, frozen=True, array_like=True):
    """One SQL statement. ``verb`` classifies it (see :func:`runtime.common.sql.lexer.verb`).
    ``entry`` is the index of the client's text that contains it, or -1 if the gateway has added
    it."""

    sql: str
    verb: str
    args: list[Any] | dict[str, Any] | None = None
    entry: int = -1
    named: dict[str, Any] | None = None
    """Hrana's arguments by name, besides those by position. The sandbox merges the two."""
    sql_of: int = -1
    args_of: int = -1
    """In a packed request, ``sql_of`` and ``args_of`` are the indexes of the earlier statements
    that hold this statement's text and arguments. Otherwise they are -1."""


verb_of: Final = attrgetter("verb")


def writes(statements: Iterable[Statement]) -> bool:
    """Return whether any of the statements may need the write lock."""
    return not WRITES.isdisjoint(map(verb_of, statements))


class Form(Struct, frozen=True, array_like=True):
    """How results are written as JSON."""

    rows: bool = False
    """Rows are arrays, with ``columns`` and ``types`` beside them. Otherwise they are objects."""
    big_integers_as_text: bool = False
    hrana: bool = False
    """Results are written as members of Hrana's ``StmtResult``. The columns are then part of
    :attr:`Result.counts`."""


class State(Struct, frozen=True, forbid_unknown_fields=True):
    """What a connection remembers between its statements, besides a transaction and temporary
    tables. The client keeps it, so an idle session holds nothing on a node."""

    pragmas: Annotated[dict[_Short, _Short], Meta(max_length=64)] = {}
    last_insert_rowid: Annotated[int, Meta(ge=-(2**63), le=2**63 - 1)] = 0
    changes: Annotated[int, Meta(ge=0, le=2**62)] = 0
    total_changes: Annotated[int, Meta(ge=0, le=2**62)] = 0


class Failure(Struct, frozen=True, omit_defaults=True):
    """An error. ``type`` is the type of a problem document, ``code`` is the name of SQLite's
    extended result code, and ``limit`` names the limit of the type ``too-large``."""

    type: str
    detail: str
    code: _Short = ""
    limit: Annotated[_Short, Since(3)] = ""

    def __post_init__(self) -> None:
        """Bound the fields, also when a reply is decoded. The message is truncated because it can
        quote a value of any size, and is stored with an idempotency key. The type must be a known
        one because it becomes part of the log and of a metric's label."""
        if len(self.detail) > DETAIL_CHARACTERS:
            force_setattr(self, "detail", f"{self.detail[: DETAIL_CHARACTERS - 1]}…")
        if not is_known(self.type):
            force_setattr(self, "type", "internal-error")


class Step(Struct, frozen=True, array_like=True):
    """Makes a request a step of a session."""

    session: str = ""
    """The token of the session, or an empty string if this step begins a new session."""
    number: int = 0
    """A step that is repeated with its number has one effect."""
    nonce: str = ""
    """Distinguishes this step from another one with the same number. Its outcome has the same
    nonce."""
    close: bool = False
    """The session ends afterwards."""


class Request(Struct, array_like=True, tag=True):
    """The statements of one client, which run in order. Each dialect translates to this."""

    statements: list[Statement]
    form: Form = Form()
    state: State | None = None
    """The state of the client's session. It is None if the client has no session, and then nothing
    outlives the request."""
    implicit: bool = False
    """The gateway has begun the transaction, not the client."""
    fetch: int = 0
    """The last statement returns at most this many rows, and keeps its cursor. 0: all rows."""
    key: str = ""
    """If this idempotency key is stored, nothing runs."""
    rejected: Failure | None = None
    """If this is set and ``key`` is not stored, the request fails with this error and nothing
    runs."""
    seconds: float = 0.0
    """How long the request may take, in seconds."""
    serial: int = 0
    """If not 0, ``key`` is used for one request after another, and this numbers them. The request
    also runs if the key is stored with a lower number."""
    schema: tuple[int, str] = (0, "")
    """The number and digest of a migration. The request fails with :data:`BEHIND` unless the
    database has that migration. If the digest is empty, only the number is compared."""
    closes: bool = False
    """The client discards its ``state`` after this request."""
    counters_known: bool = True
    """This is False if the client has not written with this ``state``. libSQL's clients begin a new
    state for each statement, so ``last_insert_rowid()`` would miss the insert that the program
    means."""
    read_only: bool = False
    """The caller has the scope ``read``. A statement that writes fails with :data:`FORBIDDEN`."""
    row_limit: int = 0
    """If this is not 0, a transaction fails with :data:`FORBIDDEN` if it changes more rows, or the
    schema."""
    dry_run: bool = False
    """The statements may write without the write lock. Their changes are described in
    :attr:`Outcome.preview`, and then discarded."""
    migration: Statement | None = None
    """In a dry run, this :meth:`runtime.common.sql.plans.Plan.statement` runs first, and has no
    result."""

    # The remaining fields decide where the request runs. A sandbox ignores them.
    database: str = ""
    consistency: Consistency = "weak"
    wake: bool | Literal["never"] | None = True
    """``consistency`` and ``wake`` apply to reads, and are described in
    ``specs/reference/http.md``."""
    digest: str = ""
    """The digest of the request. It is stored with ``key``, to detect a key that is reused for
    another request."""
    step: Step | None = None

    @property
    def resumes(self) -> bool:
        """Whether this request is a step of a session that already exists."""
        return self.step is not None and self.step.session != ""

    def texts(self) -> int:
        """Return a hash of the statements' texts, without their arguments. The hash is stable only
        within one process."""
        return hash(tuple(statement.sql for statement in self.statements))

    def packed(self) -> Request:
        """The request for encoding, with each text and each set of arguments only once.

        Thousands of statements may share a stored text of Hrana, or the arguments of a script. In
        memory that costs nothing, but MessagePack would repeat them."""
        if len(self.statements) < 2:
            return self
        texts = dict[str, int]()
        arguments = dict[int, int]()
        statements = list[Statement]()
        for n, statement in enumerate(self.statements):
            short = statement
            if (first := texts.setdefault(statement.sql, n)) < n:
                short = replace(short, sql="", sql_of=first)
            if statement.args and (first := arguments.setdefault(id(statement.args), n)) < n:
                short = replace(short, args=None, args_of=first)
            statements.append(short)
        return replace(self, statements=statements)

    def unpack(self) -> None:
        """Undo :meth:`packed`, after decoding."""
        statements = self.statements
        for n, short in enumerate(statements):
            if short.sql_of >= 0:
                statements[n] = replace(short, sql=statements[short.sql_of].sql, sql_of=-1)
            if short.args_of >= 0:
                args = statements[short.args_of].args
                statements[n] = replace(statements[n], args=args, args_of=-1)


class ExpireKeys(Struct, frozen=True, array_like=True, tag=True):
    """Deletes a database's expired idempotency keys. The result is None."""

    database: str


EXPIRE_KEYS: Final = "expire-keys"
"""The endpoint at which the node submits an :class:`ExpireKeys` to its own workers."""


class WriterState(Struct, frozen=True, array_like=True):
    """How far a replica is: the fencing token of the newest writer, and how many batches it has
    applied."""

    fencing_token: int = 0
    batches: int = 0


class SandboxJob(Struct, array_like=True):
    """Requests for one database."""

    source: str
    """Identifies the database's files. It is the same in all messages to one sandbox."""
    requests: list[Request]
    """The requests to run. If the list is empty, the sandbox closes the files and does not
    reply."""
    lock: WriterState | None = None
    """If this is set, the caller holds the write lock, and the replica has to be at exactly this
    position."""
    batches: int = 0
    """In a job without the write lock, the replica must have at least this many batches."""
    session: Literal["", "open", "resume"] = ""
    """If this is empty, the requests are independent. Otherwise there is one request, which is a
    step of a session."""
    quick: bool = False
    """The requests are reads, and share :data:`QUICK_S` of CPU time."""
    past: bool = False
    """The job needs the files of past states, which the sandbox requests first."""


class Result(Struct, frozen=True, array_like=True, gc=False):
    """The result of one statement, as members of a JSON object. Either part may be empty. Neither
    has a default, or each byte of a hostile reply could become an object."""

    counts: bytes
    rows: bytes

    def json(self, *more: bytes) -> bytes:
        """The JSON object, with ``more`` members."""
        return b"{%b}" % b",".join(filter(None, (self.counts, self.rows, *more)))


class Outcome(Struct, array_like=True, omit_defaults=True):
    """What became of one request: a result for each statement before the one that failed."""

    results: list[Result] = []
    error: Failure | None = None
    state: State | None = None
    stored: tuple[str, bytes] | None = None
    """The digest and the encoded outcome that are stored for the request's idempotency key. If this
    is set, nothing has run."""
    repeated: bool = False
    """This is the stored outcome of an earlier request with the same idempotency key."""
    left_no_transaction: bool = False
    """Without a session: no transaction was open after SQLite's error. If there was one before,
    SQLite itself has rolled it back, as after ``INSERT OR ROLLBACK``."""

    # The worker adds the rest.
    asleep: bool = False
    """The result comes from a hibernating database, and has its newest rows."""
    age_s: float | None = None
    """Always None. It keeps the later fields in their places, because outcomes are stored as
    arrays with idempotency keys."""
    session: str | None = None
    """After a step: the token of its session, if that still holds something."""
    in_transaction: bool = False
    nonce: str = ""
    """The nonce of the request's :class:`Step`."""
    preview: Annotated[bytes, Since(3)] = b""
    """After a dry run, its sandbox puts the JSON of
    :class:`runtime.common.operations.changes.Preview` here."""

    @property
    def behind(self) -> bool:
        """Whether the request did not run because the database lacks :attr:`Request.schema`."""
        return self.error is not None and self.error.type == BEHIND


class ChangeSet(Struct, frozen=True, array_like=True):
    """What a session has committed. It turns the contents named ``base`` into those named
    ``head``; see :mod:`runtime.common.pages.layout`."""

    base: Annotated[int, Meta(ge=0, le=2**62)]
    head: Annotated[int, Meta(ge=0, le=2**62)]
    stages: Annotated[int, Meta(ge=0)]
    """How many of the preceding replies with the status ``stage`` belong to this change set. Their
    edits are applied before ``edits``."""
    edits: Edits
    growth: int
    """How many more pages are in use afterwards. It may be negative."""
    migrations: list[AppliedMigration] | None = None
    """The new record of migrations, if that has changed."""
    pages: int = 0
    """How many pages it writes or frees."""
    by_deletes: bool = False
    """Whether all statements that have written it are DELETE statements."""
    in_use: int = 0
    """How many pages are in use afterwards."""
    touched: Annotated[bytes, Meta(max_length=trail.MAX_BYTES)] = b""
    """The pages that it writes, frees or appends; see :func:`runtime.common.pages.trail.packed`."""
    is_whole: bool = False
    """Whether it writes the whole file anew, so that a trail may begin with it."""


_PageNumber = Annotated[int, Meta(ge=1, le=MAX_COPY_PAGES)]
_Head = Annotated[int, Meta(ge=0, le=2**62)]


class Progress(Struct, frozen=True, array_like=True):
    """How far the pull of a local copy is. The copy has the contents ``base``, if any. Earlier
    parts have brought its pages up to the number ``through`` to the contents ``head``."""

    base: int | None
    for_turso: bool = False
    """The client has Turso's engine, which gets other definitions of triggers and indexes."""
    head: int | None = None
    through: int = 0


class Part(Struct, frozen=True, array_like=True):
    """Some pages of the contents ``head``, which have ``count`` pages in all. ``following``
    requests the next part, and is None in the last one."""

    head: _Head
    count: _PageNumber
    pages: dict[_PageNumber, Annotated[bytes, Meta(min_length=PAGE, max_length=PAGE)]]
    following: Progress | None


_Count = Annotated[int, Meta(ge=0, le=2**62)]
_Table = Annotated[str, Meta(max_length=EFFECT_NAME)]
_Tables = Annotated[list[_Table], Meta(max_length=EFFECT_TABLES)]


class Counts(Struct, frozen=True, array_like=True):
    """How many rows of one table a request has changed."""

    inserted: _Count
    updated: _Count
    deleted: _Count
    moved: _Count = 0
    """How many rows an UPDATE has given another key. If the rows were not recorded, only changes of
    a row id are counted. In an effect of version 0 this has no meaning."""

    @property
    def total(self) -> int:
        return self.inserted + self.updated + self.deleted


class Effect(Struct, omit_defaults=True):
    """What a request or a session's transaction has changed, with its triggers and foreign keys. It
    is logged with the batch, where it has no effect on the data."""

    tables: Annotated[dict[_Table, Counts], Meta(max_length=EFFECT_TABLES)] = {}
    schema: bool = False
    """It has changed the schema or the file's header, or more tables than can be listed."""
    reload: _Tables = []
    """The tables that have changes which are not in ``rows``."""
    indexes: _Tables = []
    """The full-text indexes of other tables that have changed."""
    rows: Annotated[str, Meta(max_length=EFFECT_BYTES)] = ""
    """A JSON array of :class:`runtime.common.operations.changes.Change`, or empty. For a revert, a
    change may have two more members. ``replaced`` marks an update whose key now belongs to another
    row, and has the columns that are equal in both. ``rowid`` is the row id that a deleted or
    replaced row had, unless that is its key."""
    version: _Count = 0
    """This is 1 if the effect is complete: it has the following fields, and marks replaced rows. It
    is 0 in the logs of Torpor 0.3.0, and if there were too many tables."""
    same_tables: bool = False
    """Although ``schema`` is set, all tables have the same definitions and row ids as before."""
    altered: _Tables = []
    """The tables whose rows cannot be compared with earlier ones: those that were created, dropped,
    renamed, renumbered by VACUUM, or given other triggers or columns. An added column does not
    count."""
    direct: bool = False
    """A statement has written a virtual table itself, and not by a trigger."""
    reverts: _Short = ""
    """The :attr:`runtime.common.sql.reverts.LoggedRequest.name` of the request that this one has
    undone completely."""

    @property
    def unrecorded(self) -> list[str]:
        """The ordinary tables that have changes which are not in ``rows``."""
        return [name for name in self.reload if name in self.tables]

    @property
    def virtual(self) -> list[str]:
        """The virtual tables that have changed."""
        return [*self.indexes, *(name for name in self.reload if name not in self.tables)]

    @property
    def changes_tables(self) -> bool:
        """Whether any table may have other columns or other rows than ``rows`` shows."""
        return self.schema and not self.same_tables


Status = Literal[
    "done",
    "files",
    "past",
    "stage",
    "cache",
    "lock",
    "behind",
    "damaged",
    "fenced",
    "aborted",
    "lost",
]
"""``files``: the sandbox waits for the database's open files, and ``past``: for those of past
states. ``stage``: a part of a large change set, after which another reply follows. ``cache``: the
sandbox waits for the size that its page cache may have, in bytes and as decimal digits. ``lock``:
the next statement needs the write lock.
``behind``: the replica has not reached the position yet. ``damaged``: it must not be read, and the
only outcome has the error. ``fenced``: it shows a newer writer. ``lost``: the session's files were
replaced, so its transaction is gone.
``aborted``: no write of this job counts, because of the request that the last outcome stands for;
without an error, that request is only too slow or too large to share a batch."""


class Reply(Struct, array_like=True):
    """The response to a :class:`SandboxJob`. Requests without an outcome have not run."""

    status: Status
    outcomes: Annotated[list[Outcome], Meta(max_length=GROUP)] = []
    changes: ChangeSet | None = None
    in_transaction: bool = False
    pinned: bool = False
    """The session keeps its snapshot for the next step."""
    cursor: bool = False
    temporary: bool = False
    """The session has temporary objects."""
    stage: bytes = b""
    """With the status ``stage``: :data:`Edits` in MessagePack."""
    grown: bool = False
    """The process has taken so much memory that it should not wait for more work."""
    cpu_s: float = 0.0
    """The CPU time of the job."""
    effects: Annotated[list[Effect], Meta(max_length=GROUP)] = []
    """With ``changes``: the effect of each request that has an outcome."""
    cache_bytes: _Count = 0
    """With the status ``cache``: the size that the page cache should have."""
    keeps_cache: bool = False
    """The sandbox still has the page cache that it was granted."""


encode: Final = msgspec.msgpack.Encoder().encode
_decoder: Final = cache(msgspec.msgpack.Decoder[Any])


def decode(message: bytes, kind: type[T]) -> T:
    """Decode a message from a sandbox. Raises ``msgspec.DecodeError`` for any invalid input."""
    try:
        return _decoder(kind).decode(message)
    except (UnicodeError, RecursionError) as error:
        raise msgspec.DecodeError(str(error)) from None
