"""Configures structured logging (R60): an event name and fields, so that logs can be searched.

Every line names the node. A failed write to the log never stops the node. The engine's decisions
have their reason in the field ``because``, and the field ``database`` is always ``APP/NAME``. The
warnings and errors of libraries use the same format, but libp2p's appear only at level
``debug``."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final, TextIO

import structlog
from structlog.typing import EventDict, WrappedLogger

from protocol.ids import label_of
from runtime.common.settings.file import Location
from runtime.common.settings.load import SettingsError
from runtime.common.settings.sections import LoggingSettings
from torpor.node_names import with_names

_LEVELS: Final = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warning": logging.WARNING,
    "error": logging.ERROR,
}

_PEER_ID_CHARACTERS: Final = 12
"""How many characters from the end of a peer id the log format ``console`` shows. The beginnings of
all peer ids are alike."""

_names: Callable[[], Mapping[str, str]] = dict[str, str]


def name_nodes(names: Callable[[], Mapping[str, str]]) -> None:
    """Make the log format ``console`` show node names in place of peer ids. ``names`` returns the
    current name for each peer id."""
    global _names  # noqa: PLW0603 (logs belong to the process)
    _names = names


def configure(settings: LoggingSettings, node_id: str = "") -> None:
    """Configure this process's logging from ``settings``, in place of any earlier configuration.
    Each line gets ``node_id``. Raises :class:`SettingsError` if the log file cannot be opened."""
    stream = _open(settings)
    shared: list[Any] = [
        structlog.contextvars.merge_contextvars,
        structlog.stdlib.add_log_level,
        structlog.stdlib.add_logger_name,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        structlog.stdlib.ExtraAdder(),
        _with_node(node_id),
        _label_database,
    ]
    if settings.format == "json":
        last: list[Any] = [
            structlog.processors.format_exc_info,
            structlog.processors.JSONRenderer(ensure_ascii=False, default=str),
        ]
    else:
        last = [
            _with_node_names,
            structlog.dev.ConsoleRenderer(colors=stream.isatty(), pad_event_to=32),
        ]
    handler = _Handler(stream)
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=shared,
            processors=[structlog.stdlib.ProcessorFormatter.remove_processors_meta, *last],
        )
    )
    if settings.level != "debug":
        # Only libp2p logs to the root logger.
        handler.addFilter(lambda record: record.name != "root")
    root = logging.getLogger()
    for old in root.handlers[:]:
        if isinstance(old, _Handler):
            root.removeHandler(old)
            old.close()
    root.addHandler(handler)
    root.setLevel(_LEVELS[settings.level])
    for noisy in ("httpx", "httpcore", "multiaddr", "asyncio"):
        logging.getLogger(noisy).setLevel(max(logging.WARNING, _LEVELS[settings.level]))
    capture_libp2p()
    structlog.configure(
        processors=[
            structlog.stdlib.filter_by_level,
            *(part for part in shared if not isinstance(part, structlog.stdlib.ExtraAdder)),
            structlog.stdlib.ProcessorFormatter.wrap_for_formatter,
        ],
        wrapper_class=structlog.stdlib.BoundLogger,
        logger_factory=structlog.stdlib.LoggerFactory(),
        # A module's logger that was made before this call must follow the new configuration.
        cache_logger_on_first_use=False,
    )


def descriptor() -> int | None:
    """Return the file descriptor of the log file, for child processes to write to, or None if the
    logs go to standard error. The file is in append mode, so lines of different processes do not
    interleave."""
    files = (
        handler.file for handler in logging.getLogger().handlers if isinstance(handler, _Handler)
    )
    return next((file.fileno() for file in files if file is not None), None)


def capture_libp2p() -> None:
    """Route libp2p's logs through our handler. Call it again after importing libp2p, which detaches
    its loggers."""
    logger = logging.getLogger("libp2p")
    logger.propagate = True
    # libp2p logs every failed dial as an error. The transport logs what matters itself.
    debugging = logging.getLogger().level == logging.DEBUG
    logger.setLevel(logging.WARNING if debugging else logging.CRITICAL)


def _open(settings: LoggingSettings) -> TextIO:
    if settings.file is None:
        return sys.stderr
    try:
        return settings.file.open("a", encoding="utf-8")
    except OSError as error:
        raise SettingsError(
            Location(str(settings.file)),
            "logging.file",
            f"cannot be opened: {error.strerror or error}; name another file",
        ) from None


class _Handler(logging.StreamHandler[TextIO]):
    """A log handler that ignores write errors, so that a full disk or a closed pipe loses lines,
    but does not stop the node. It never closes standard error."""

    def handleError(self, record: logging.LogRecord) -> None:  # noqa: N802 (the name is logging's)
        pass

    @property
    def file(self) -> TextIO | None:
        return None if self.stream in (sys.stderr, sys.__stderr__) else self.stream

    def close(self) -> None:
        super().close()
        if self.file is not None:
            # Closing writes what is still buffered, which fails again on a full disk.
            with suppress(OSError):
                self.file.close()


def _with_node(node_id: str) -> structlog.typing.Processor:
    def add(_logger: WrappedLogger, _method: str, event: EventDict) -> EventDict:
        if node_id:
            event.setdefault("node_id", node_id)
        return event

    return add


def _label_database(_logger: WrappedLogger, _method: str, event: EventDict) -> EventDict:
    """Replace the internal name in an event's field ``database`` by ``APP/NAME``, so that one
    search finds all lines about a database. Most code that logs knows only the internal name."""
    if isinstance(database := event.get("database"), str):
        event["database"] = label_of(database)
    return event


def _with_node_names(_logger: WrappedLogger, _method: str, event: EventDict) -> EventDict:
    names = _names()
    for key, value in event.items():
        if key in ("node_id", "requester"):
            event[key] = names.get(value) or value[-_PEER_ID_CHARACTERS:]
        elif isinstance(value, str):
            event[key] = with_names(value, names)
    return event
