"""Prepares and steps the SQL text of a client, under the authorizer and the deadline.

Torpor's own statements run on the same SQLite connection, and may do what a client may not. So
SQLite's callbacks are all here, beside the flags that say whose statement is running.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Any, Final

import apsw
import orjson
from msgspec.structs import astuple

from runtime.common.confinement.sql_limits import Limits
from runtime.common.sql import lexer
from runtime.common.sql.messages import (
    BEHIND,
    Form,
    Statement,
)
from runtime.sandbox.functions import FORBIDDEN_FUNCTIONS
from runtime.sandbox.inner import InnerFile
from runtime.sandbox.session import (
    parameters,
    pragmas,
    quoted_names,
)
from runtime.sandbox.session.alter_column import AlterColumn
from runtime.sandbox.session.changed_rows import ChangedRows
from runtime.sandbox.session.effects import DEFINING, DROPPING
from runtime.sandbox.session.errors import TIMEOUT, Aborted, Failed, NeedsLock, failed
from runtime.sandbox.session.page_cache import PageCache
from runtime.sandbox.session.quoted_names import MissingColumn
from runtime.sandbox.session.results import Cursor, Description, SeenRows, hrana_columns
from runtime.sandbox.session.tables import VECTOR_CHUNKS

_WRITING: Final = (apsw.SQLITE_INSERT, apsw.SQLITE_UPDATE, apsw.SQLITE_DELETE)
_REDEFINING: Final = (
    apsw.SQLITE_ALTER_TABLE,
    apsw.SQLITE_CREATE_TRIGGER,
    apsw.SQLITE_CREATE_TEMP_TRIGGER,
)
"""The authorizer's actions that alter a table or create a trigger on it, either of which can lead
to writes of that table. Their second argument is the table's name."""
CACHED_VERBS: Final = lexer.DML | {"select"}
_PROGRESS: Final = 20_000
"""The number of instructions of SQLite's virtual machine between two checks of the deadline. They
take about half a millisecond."""


class Executor:
    """Installs itself as the authorizer and the progress handler of ``db``, whose main database is
    ``file``. The ``on_`` attributes are callbacks, which may raise to end the statement."""

    def __init__(
        self, db: Any, file: InnerFile, cache: PageCache, changed: ChangedRows, limits: Limits
    ) -> None:
        self._db = db
        self._file = file
        self._cache = cache
        self._changed = changed
        self.deadline = math.inf
        """The time after which a statement is interrupted, in monotonic seconds."""
        self.cpu_deadline = math.inf
        """The value of ``time.thread_time()``, which is CPU time, after which a statement is
        interrupted even if ``deadline`` has not passed."""
        self.read_only = False
        """Whether the client is forbidden to write, even to a temporary table."""
        self.schema_age = 0
        """A counter that becomes part of the text of each cached statement, so that raising it
        bypasses the cache. apsw would otherwise describe a statement's columns by the schema that
        it was first prepared with."""
        self.settings = 0
        """A hash of the client's pragmas, which also becomes part of that text. SQLite compiles
        pragmas into a statement, and does not always compile it again when they change."""
        self.allows_strings = limits.double_quoted_strings
        """Whether SQLite may read a name in double quotes as a string, also in a client's text."""
        self.has_begun = False
        """Whether the last statement was prepared without an error, and has begun to run."""
        self.runs_client_sql = False
        """Whether the running statement is a client's."""
        self.permitted_pragma = ""
        """The pragma that the authorizer permits in the next statement."""
        self.on_progress: Callable[[], None] | None = None
        """Called before each check of the deadline."""
        self.on_prepared: Callable[[Any], None] | None = None
        """Called with apsw's cursor when a client's statement has been prepared."""
        self.on_drop: Callable[[str], None] | None = None
        """Called with a table's name just before a client's statement drops that table."""
        self._preparing = False
        """Whether SQLite is still preparing the client's statement."""
        self._denial = ""
        """The authorizer's message, if it has denied an action."""
        self._hidden: set[str] = set()
        self._dropping: str | None = None
        """The table that the statement which is being prepared would drop."""
        self._description: Description = ()
        self._prepared_count = 0
        self._interrupted = False
        self._strings_before = 0
        """SQLite's count of such strings before it began to prepare the present statement."""
        db.set_progress_handler(self._on_progress, _PROGRESS)
        db.authorizer = self._authorize

    def close(self) -> None:
        self.deadline = math.inf
        # The callbacks refer to the owner, whose pages would otherwise wait for the collector.
        self.on_progress = self.on_prepared = self.on_drop = None

    @contextmanager
    def read_lock(self) -> Generator[None]:
        """Hold SQLite's read lock across several statements. Otherwise each would take and release
        it, which costs a dozen calls of the VFS. Only SELECT may run meanwhile. Raises
        :class:`Failed`."""
        try:
            # The statement holds the lock for as long as its row is not fetched.
            cursor = self._db.execute("PRAGMA main.schema_version")
        except apsw.Error as error:
            raise failed(error) from None
        try:
            yield
        finally:
            cursor.close(True)

    def hide(self, tables: set[str]) -> None:
        """Have statements fail with :data:`BEHIND` if they read one of these tables, whose names
        are in lower case."""
        if tables != self._hidden:
            self._hidden = tables
            self.schema_age += 1  # SQLite authorizes only the statements that it prepares.

    @contextmanager
    def allowing_strings(self) -> Generator[None]:
        """Let the statements that run meanwhile have strings in double quotes. This is for SQL that
        was stored earlier."""
        before = self.allows_strings
        self.allows_strings = True
        try:
            yield
        finally:
            self.allows_strings = before
            self.schema_age += 1  # A client must not find such a statement in the cache.

    # Running a statement.

    def open(self, statement: Statement, form: Form, sql: str) -> Cursor | None:
        """Begin a statement with the text ``sql``, and return its cursor. Returns None if it has no
        columns, in which case it has run to its end. Raises :class:`Failed`."""
        cached = statement.verb in CACHED_VERBS
        cursor = self._db.cursor()
        cursor.exec_trace = self._on_prepared
        self._dropping = None
        self.has_begun = False
        self._description = ()
        self._prepared_count = 0 if statement.verb else 1
        self._strings_before = quoted_names.LOG.strings
        self.runs_client_sql = True
        self._preparing = True
        self._interrupted = False
        try:
            # The comment also separates clients' statements from Torpor's own in apsw's cache,
            # since those never begin with one. So a client cannot get a statement that was prepared
            # without the authorizer's checks.
            text = f"/*{self.schema_age} {self.settings}*/{sql}"
            cursor.execute(text, statement.args or (), can_cache=cached)
            if not self._description:
                cursor.fetchall()
            self._check_interruption()
        except Exception as error:  # noqa: BLE001 (it is raised again)
            cursor.close(True)
            missing = None
            if self._preparing and self._has_read_string():
                # apsw may have cached the statement, and SQLite would not warn of it again.
                self.schema_age += 1
                # The string may have caused another error, which would hide the missing column.
                missing = isinstance(error, apsw.SQLError) and quoted_names.error_of(self._db, sql)
            cause = missing if isinstance(missing, MissingColumn) else error
            raise self._translated(cause) from None
        finally:
            self.runs_client_sql = self._preparing = False
            self.permitted_pragma = ""
        if not self._description:
            return None
        # Only a transaction's statements are ever replayed, so only their rows need a hash.
        return Cursor(cursor, self._description, form, compared=self._db.in_transaction)

    def read(self, cursor: Cursor, max_rows: int, max_bytes: int, *, page: bool) -> bytes:
        """Return the next rows of a cursor as JSON; see :meth:`Cursor.read`. Raises
        :class:`Failed`, :class:`Aborted` and MemoryError, and closes the cursor if it fails."""
        return self.stepping(cursor, lambda: cursor.read(max_rows, max_bytes, page=page))

    def repeats(self, cursor: Cursor, earlier: SeenRows) -> bool:
        """Return whether ``cursor`` gives the same rows as ``earlier`` did; see
        :meth:`Cursor.repeats`. Errors are handled as in :meth:`read`."""
        return self.stepping(cursor, lambda: cursor.repeats(earlier))

    def describe(self, sql: str) -> bytes:
        """Prepare a statement without running it, and return the members of Hrana's
        ``DescribeResult``. Raises :class:`Failed`."""
        names = parameters.names(sql)
        verb = lexer.verb(sql)
        if verb in lexer.PRAGMAS:
            name, value = lexer.pragma(sql)
            # SQLite sets a pragma already when it prepares it.
            sets = name in pragmas.ACTIONS or (value is not None and name not in pragmas.INSPECTING)
            sql = pragmas.ANSWERED.get(name, "" if sets else sql)
        elif verb == "alter" and AlterColumn.read(sql):
            sql = ""
        self._description = ()

        def prepared(cursor: Any, *_: object) -> bool:
            self._check_names(sql)
            self._description = cursor.get_description()
            return False

        cursor = self._db.cursor()
        cursor.exec_trace = prepared
        self._strings_before = quoted_names.LOG.strings
        self.runs_client_sql = True
        self._preparing = True
        self._interrupted = False
        try:
            cursor.execute(sql, [None] * len(names) if sql else (), can_cache=False)
        except apsw.ExecTraceAbort:
            pass
        except Exception as error:  # noqa: BLE001 (it is raised again)
            raise self._translated(error) from None
        finally:
            self.runs_client_sql = self._preparing = False
            cursor.close(True)
        about = {
            "params": [{"name": name} for name in names],
            "is_explain": verb == "explain",
            "is_readonly": verb not in lexer.WRITES,
        }
        return b"%b,%b" % (orjson.dumps(about)[1:-1], hrana_columns(self._description))

    def stepping[T](self, cursor: Cursor, step: Callable[[], T]) -> T:
        """Call ``step``, which advances a client's ``cursor``, with the errors of :meth:`read`."""
        self.runs_client_sql = True
        self._interrupted = False
        try:
            result = step()
            self._check_interruption()
            return result
        except Exception as error:  # noqa: BLE001 (it is raised again)
            cursor.close()
            raise self._translated(error) from None
        finally:
            self.runs_client_sql = False

    def _check_interruption(self) -> None:
        """Raise :class:`Aborted` if the statement was interrupted. A virtual table may mistake an
        interruption for another error, or for the end of its rows. So nothing of such a statement
        may count, even if SQLite has not rolled it back."""
        if self._interrupted:
            raise Aborted(*astuple(TIMEOUT))

    def _translated(self, error: BaseException) -> BaseException:
        denied, self._denial = self._denial, ""
        if isinstance(error, apsw.Error) and not isinstance(error, apsw.InterruptError):
            self._check_interruption()
        if isinstance(error, apsw.Error):
            return Failed("sql-refused", denied, "SQLITE_AUTH") if denied else failed(error)
        if isinstance(error, KeyError):
            return Failed("sql-error", f"no argument for the parameter {error}", "SQLITE_RANGE")
        if isinstance(error, UnicodeDecodeError):
            return Failed("value-not-exact", "a name or a message is not UTF-8")
        if isinstance(error, ValueError | TypeError | OverflowError):
            return Failed("sql-error", str(error), "SQLITE_MISUSE")
        return error

    def _has_read_string(self) -> bool:
        """Return whether the names of the statement that is being prepared have to be checked,
        because SQLite has read some name as a string."""
        return quoted_names.LOG.strings != self._strings_before and not self.allows_strings

    def _check_names(self, sql: str) -> None:
        """Raise :class:`Failed` if SQLite has read one of the names in ``sql``, which it has just
        prepared, as a string."""
        if self._has_read_string() and (error := quoted_names.error_of(self._db, sql)):
            raise error

    # SQLite's callbacks.

    def _on_progress(self) -> bool:
        """Let the cache grow, and return whether the running statement has to be interrupted."""
        if self.on_progress is not None:
            self.on_progress()
        # Torpor's own statements, such as a rollback, have no deadline.
        if self.deadline == math.inf:
            return False
        late = time.monotonic() > self.deadline or time.thread_time() > self.cpu_deadline
        self._interrupted = self._interrupted or late
        if not late and not self._preparing:
            client, self.runs_client_sql = (
                self.runs_client_sql,
                False,
            )  # The authorizer must permit the pragma.
            try:
                self._cache.grow()
            finally:
                self.runs_client_sql = client
        return late

    def _on_prepared(self, cursor: Any, sql: str, _args: Any) -> bool:
        if self.on_prepared is not None:
            self.on_prepared(cursor)
        self._prepared_count += 1
        if self._prepared_count > 1:
            raise Aborted("sql-refused", "the text could not be split into statements")
        self._check_names(sql)
        if self.read_only and not (cursor.is_readonly or cursor.is_explain):
            raise NeedsLock
        self._description = cursor.get_description()
        self._preparing = False
        if self._dropping is not None and self.on_drop is not None and not cursor.is_explain:
            self.on_drop(self._dropping)
        self.has_begun = True
        return True

    def _authorize(
        self, action: int, first: str | None, second: str | None, schema: str | None, *_: Any
    ) -> int:
        if action in DEFINING and self._file.writable:
            if action in DROPPING and schema == "main":
                self._dropping = first
            for recorder in self._changed.recorders:
                recorder.authorized(action, first or "", second or "")
        if self._hidden and action == apsw.SQLITE_READ and (first or "").lower() in self._hidden:
            raise Failed(BEHIND, f"the rows of {first} are known only after the migration")
        if not self.runs_client_sql or action == apsw.SQLITE_READ:
            return apsw.SQLITE_OK
        name = (first or "").lower()
        if action == apsw.SQLITE_ATTACH:
            self._denial = "ATTACH is not allowed: a session has one database"
        elif action == apsw.SQLITE_FUNCTION and second in FORBIDDEN_FUNCTIONS:
            self._denial = f"{second}() is not allowed"
        elif action in _WRITING and self._preparing and VECTOR_CHUNKS.search(name):
            self._denial = f"table {first} may not be modified"
        elif action in _REDEFINING and self._preparing and VECTOR_CHUNKS.search(second or ""):
            self._denial = f"table {second} may not be altered"
        elif action == apsw.SQLITE_PRAGMA and name != self.permitted_pragma:
            if name in pragmas.INSPECTING or (second is None and name not in pragmas.ACTIONS):
                return apsw.SQLITE_OK
            self._denial = f"PRAGMA {name} has to be a statement of its own"
        else:
            return apsw.SQLITE_OK
        return apsw.SQLITE_DENY
