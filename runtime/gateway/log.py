"""The log of a worker, in the format of its node's log.

The node connects a worker's standard error to the place where its own log goes: a file, or the
node's standard error (R60).

- Each line is one write, so it never mixes with a line of another process. A line that cannot be
  written is lost, but causes no other failure.
- No line contains a key, an argument, or a value or name from a statement, whatever a client sends.
  So a path is logged only when it is one of ours. An unexpected error is logged with its type and
  the places in our code, but without its text.
- structlog is loaded only when the worker already serves, so that a quiet worker does not wait for
  it.
"""

from __future__ import annotations

import functools
import math
import os
from contextlib import suppress
from traceback import extract_tb
from typing import Any, Final

import orjson

from runtime.common.machine import clock
from runtime.common.sql.normalization import Normalized

_STDERR: Final = 2
LEVELS: Final = {"debug": 10, "info": 20, "warning": 30, "error": 40}


class Log:
    """The log of one worker. ``level`` is one of :data:`LEVELS`. With ``access``, every request
    gets a line at any level. Without it, successful requests are logged at the debug level.
    ``console`` selects the format for people, instead of JSON."""

    def __init__(
        self, level: str, worker: int, *, access: bool = False, console: bool = False
    ) -> None:
        self._level = LEVELS.get(level, LEVELS["info"])
        self._worker = worker
        self._access = access
        self._console = console
        self._busy_warned_at = -math.inf

    def access(
        self,
        request_id: str,
        method: str,
        path: str,
        app: str,
        status: int,
        seconds: float,
        problem: str,
    ) -> None:
        """Log one request. ``path`` must be one of the gateway's own paths, or empty if it is
        unknown. A failure of the gateway or of a database is logged as a warning. At most one
        ``busy`` error a second is a warning, since an overloaded worker has no time to log more."""
        # `not-leading` is no failure, because it is part of the normal search for the leader.
        is_warning = status >= 500 and problem != "not-leading"
        if problem == "busy":
            is_warning = clock.monotonic() > self._busy_warned_at + 1
            if is_warning:
                self._busy_warned_at = clock.monotonic()
        if not self._access and self._level > (
            LEVELS["warning"] if is_warning else LEVELS["debug"]
        ):
            return
        fields: dict[str, Any] = {
            "request_id": request_id,
            "method": method,
            "path": path or "(unknown)",
            "status": status,
        }
        fields |= {"requester": app, "ms": round(seconds * 1000, 2)}
        if problem:
            fields["problem"] = problem
        if is_warning:
            self._logger.warning("request", **fields)
        elif self._access:
            self._logger.info("request", **fields)
        else:
            self._logger.debug("request", **fields)

    def slow_query(
        self, request_id: str, database: str, form: Normalized, seconds: float, problem: str
    ) -> None:
        """Log a slow query. The line has no names of tables or columns, because a log outlives the
        erasure of a database."""
        self._logger.warning(
            "slow query",
            request_id=request_id,
            database=database,
            ms=round(seconds * 1000, 2),
            statement_id=form.id,
            statement=form.shape,
            problem=problem,
        )

    def failed(self, request_id: str, error: Exception) -> None:
        """Log an unexpected exception, with its type and the source lines of its traceback. The
        client's response never shows these."""
        places = [
            f"{place.filename}:{place.lineno} {place.name}"
            for place in extract_tb(error.__traceback__)
        ]
        self._logger.error(
            "request failed", request_id=request_id, kind=type(error).__qualname__, places=places
        )

    def info(self, event: str, **fields: Any) -> None:
        if self._level <= LEVELS["info"]:
            self._logger.info(event, **fields)

    def debug(self, event: str, **fields: Any) -> None:
        if self._level <= LEVELS["debug"]:
            self._logger.debug(event, **fields)

    @functools.cached_property
    def _logger(self) -> Any:
        import structlog

        render = (
            structlog.dev.ConsoleRenderer(colors=os.isatty(_STDERR), pad_event_to=32)
            if self._console
            else structlog.processors.JSONRenderer(serializer=_json)
        )
        structlog.configure(
            processors=[
                structlog.processors.add_log_level,
                structlog.processors.TimeStamper(fmt="iso", utc=True),
                render,
            ],
            logger_factory=_Lines,
            wrapper_class=structlog.make_filtering_bound_logger(
                min(self._level, LEVELS["info"]) if self._access else self._level
            ),
        )
        return structlog.get_logger("gateway").bind(worker=self._worker)


class _Lines:
    """The output of structlog: writes each rendered line to standard error in one system call."""

    def __init__(self, *_name: object) -> None:
        pass

    def msg(self, line: str) -> None:
        with suppress(OSError):  # a full disk or a lost reader must not fail a request
            os.write(_STDERR, f"{line}\n".encode(errors="replace"))

    debug = info = warning = error = msg


def _json(value: Any, **_options: Any) -> str:
    return orjson.dumps(value, default=repr).decode()
