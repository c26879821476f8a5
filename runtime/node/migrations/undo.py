"""Restores one database to the position before a migration, which its history has by name."""

from __future__ import annotations

from typing import Final

from protocol.wire.records import Origin, Position
from runtime.common.operations.declaration import Rejected
from runtime.common.operations.migrations import Fault
from runtime.common.sql.plans import Migration, title
from runtime.node.history.errors import HistoryError
from runtime.node.history.handlers.reconfiguration import restore
from runtime.node.history.service import Histories
from runtime.node.services.local_node import LocalNode

_TRIES: Final = 3
"""A restore is tried several times, because a log can also grow without a write, for example by an
election."""
_NOT_IN_HISTORY: Final = Fault("older-than-history")
_WRITTEN: Final = Fault("written-since")
REASONS: Final = {
    _NOT_IN_HISTORY: (
        "the migration is older than its history, or came with a fork or an import: "
        "replace it with a copy from before (torpor import --replace), or drop it"
    ),
    _WRITTEN: "it has writes after the migration, which only `undo --force` discards",
}
"""Why a database is not restored, as a status explains it."""


async def restore_before(
    node: LocalNode,
    histories: Histories,
    incarnation: str,
    migrations: tuple[Migration, ...],
    *,
    force: bool,
) -> Fault | None:
    """Take back these migrations, which are the last ones of a set.

    Without ``force`` no other write is lost: the engine restores only if the log still ends where
    it did when the history was searched.

    Returns:
        Why the database is not restored, or None.

    Raises:
        Rejected: The cause may pass.
    """
    texts = [*map(title, migrations)]
    for _ in range(_TRIES):
        try:
            end = await histories.resolve(incarnation)
            found, written = await _search(histories, incarnation, texts)
            if found is None:
                return _NOT_IN_HISTORY
            if written and not force:
                return _WRITTEN
            origin = Origin(incarnation, await histories.resolve(incarnation, before=found))
        except (HistoryError, OSError) as error:
            raise Rejected(f"its history cannot be used: {error}", "unavailable") from None
        unless_after = None if force else end
        receipt = await restore(node, incarnation, origin, unless_after=unless_after)
        if force or receipt.undo <= end:
            return None
    return _WRITTEN


async def _search(
    histories: Histories, incarnation: str, texts: list[str]
) -> tuple[Position | None, bool]:
    """Search the history for the first of these migrations. Returns the position of its newest
    entry, or None, and whether any write other than these migrations may follow that entry."""
    written = False
    cursor = None
    while True:
        grep = texts[0] if written else ""
        page = await histories.entries(incarnation, grep=grep, before=cursor)
        written = written or bool(page.gaps)
        for entry in page.entries:
            if entry.statements == (texts[0],):
                return entry.position, written
            written = written or not entry.statements or not {*entry.statements} <= {*texts}
        if (cursor := page.cursor) is None:
            return None, written
