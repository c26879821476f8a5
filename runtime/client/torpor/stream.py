"""The requests of a streaming read, for both clients. It does no I/O itself."""

from __future__ import annotations

import os
from collections import deque

from torpor import calls
from torpor.calls import Call, Consistency, SessionStep, Statement
from torpor.errors import error_of, inherited_query_error, interrupted_query_error
from torpor.sql_text import Kind, split
from torpor.values import Arguments, Row, Rows


class Pages:
    """One query, read page by page from one snapshot. Raises ValueError unless ``sql`` is one
    statement that only reads."""

    def __init__(
        self, database: str, sql: str, args: Arguments, consistency: Consistency | None, size: int
    ) -> None:
        if [statement.kind for statement in split(sql)] != [Kind.READ]:
            raise ValueError("stream() needs exactly one statement that only reads")
        self.columns: tuple[str, ...] = ()
        self.types: tuple[str, ...] = ()
        self.rows: deque[Row] = deque()
        """The rows that were received and not yet read."""
        self._database = database
        self._consistency: Consistency | None = consistency
        self._size = size
        self._last: SessionStep | None = None
        self._number = 1
        self._closed = False
        self._is_receiving = False
        """Whether a page is being added. If this stays set, an exception has interrupted that."""
        self._next = self._call([(sql, args)], close=False)
        self._pid = 0
        """The id of the process that has run the query, and so owns the server's cursor."""

    def request(self) -> Call[SessionStep] | None:
        """Return the call that fetches the next page, or None after the last page. The call stays
        the same until :meth:`receive` gets its response, so no page is skipped after a failure."""
        last = self._last
        if last is not None and last.error is not None:
            raise error_of(last.error)
        if self._is_receiving and not self._closed:
            raise interrupted_query_error()
        if self._closed or (last is not None and not last.more):
            return None
        if last is not None and self._pid != os.getpid():
            raise inherited_query_error()
        return self._next

    def receive(self, step: SessionStep) -> None:
        """Add the page in the response to :attr:`rows`. Raises :class:`~torpor.errors.TorporError`
        if the query has failed."""
        self._is_receiving = True
        if self._last is None and step.results and isinstance(first := step.results[0], Rows):
            self.columns = first.columns
            self.types = first.types
        self._pid = os.getpid()
        self._last = step
        self._number += 1
        self._next = self._call([], close=False)
        if step.error is not None:
            raise error_of(step.error)
        self.rows.extend(step.rows)
        self._is_receiving = False

    def close(self) -> Call[SessionStep] | None:
        """Discard the unread rows. Return the call that frees the server's cursor, or None if no
        cursor is open."""
        was_closed = self._closed
        self._closed = True
        self.rows.clear()
        if was_closed or self._last is None or self._last.session is None:
            return None
        if self._pid != os.getpid():
            return None
        self._number += 1
        return self._call([], close=True)

    def _call(self, queries: list[Statement], *, close: bool) -> Call[SessionStep]:
        return calls.session_step(
            self._database,
            queries,
            state=self._last.state if self._last else {},
            session=self._last.session if self._last else None,
            number=self._number,
            consistency=self._consistency,
            fetch=None if close else self._size,
            close=close,
        )
