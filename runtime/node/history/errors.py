"""Why history cannot give what was requested. Each text is one line for the user."""

from __future__ import annotations


class HistoryError(Exception):
    """The base of all errors of history. Nothing was changed."""


class Gap(HistoryError):
    """A position or time is not in history. The text names what is missing (H3)."""


class Expired(Gap):
    """The position or time is older than all that is kept."""


class NotCreated(Gap):
    """The time is before the creation of the database."""


class NotYet(Gap):
    """The database has not reached the position or time."""


class Damaged(HistoryError):
    """A file fails its checksums. ``segment`` is its name."""

    def __init__(self, segment: str, because: str) -> None:
        super().__init__(f"the history segment {segment} is damaged: {because}")
        self.segment = segment


class ReplayFailed(HistoryError):
    """The archived writes could not be applied, for example on a full disk."""


class Unavailable(HistoryError):
    """Too few members or sources have responded. A later attempt may succeed."""


class Unsettled(Unavailable):
    """The database has stopped with writes that no member knows to be committed. Its next wake
    decides."""
