"""The sections of a configuration that say how people can watch a node."""

from __future__ import annotations

from pathlib import Path
from typing import Literal

from attrs import frozen

from runtime.settings.kinds import (
    ADDRESS_OR_NOTHING,
    PATH_OR_NOTHING,
    Address,
    choice,
    integer,
    setting,
    size,
    switch,
)


@frozen
class ConsoleSettings:
    """The console and the metrics (R62, R67)."""

    listen: Address | None = setting(
        ADDRESS_OR_NOTHING,
        None,
        "Where a browser finds the console, and Prometheus `/metrics`. Whoever reaches it sees the "
        "names and sizes of all databases, without a key, but no rows.",
    )


@frozen
class LoggingSettings:
    """Structured logs (R60)."""

    level: Literal["debug", "info", "warning", "error"] = setting(
        choice("debug", "info", "warning", "error"),
        "info",
        "Lines that are less important than this are not written.",
    )
    format: Literal["console", "json"] = setting(
        choice("console", "json"),
        "console",
        "`console`: for people. `json`: one JSON object on each line.",
    )
    file: Path | None = setting(
        PATH_OR_NOTHING,
        None,
        "The file to which the node and its gateway workers append their logs. If it is empty, "
        "they write to standard error. They keep the file open, so rotate it by copying and "
        "truncating it.",
    )
    access: bool = setting(
        switch(),
        False,
        "Whether each request of a client is logged too, as one line of JSON with its id, "
        "endpoint, application, status and time. This never includes statements, arguments or "
        "keys.",
    )


@frozen
class RecorderSettings:
    """The flight recorder: every step of the engine, for `python -m sim replay`. It holds no keys,
    no statements and no rows."""

    enabled: bool = setting(
        switch(),
        True,
        "Whether the node records, into `recorder/` in `node.data_dir`.",
    )
    segment_bytes: int = setting(
        size(64 << 10, 1 << 30),
        8 << 20,
        "The size at which a file is full, and the next one begins.",
    )
    segments: int = setting(
        integer(4, 1_000),
        8,
        "All files together have at most this many times `segment_bytes`. The oldest ones are "
        "deleted first.",
    )
