"""Keeps count of the schemas of a migration set's hibernating databases, so that its status has to
read only the others.

The contents of a hibernating database change only together with its record. So what a scan has
found stays true until the record changes. A push fills the census from its rehearsal.

See ``specs/design/migrations.md#the-status``.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from fnmatch import fnmatchcase
from typing import Final

from protocol.cluster import directory
from protocol.ids import DatabaseName
from protocol.state.node import NodeState
from protocol.wire.records import Record
from runtime.common.sql.plans import Plan
from runtime.common.tasks.migrations import Finding


class Census:
    """Divides the databases of one set into those that are *counted*, because they hibernate with a
    known schema of ``plan`` and without an error, and those that are *pending*, which each status
    reads again. The owner must pass every database to :meth:`note` once, and report all changes of
    records from the creation of the census on."""

    def __init__(self, state: NodeState, app: str, match: str, plan: Plan) -> None:
        self.plan: Final = plan
        self.is_rehearsed = False
        """Whether each counted database that lacks migrations has passed a rehearsal of them."""
        self._state = state
        self._app = app
        self._match = match
        self._numbers: dict[str, int] = {}
        """The number of the last migration of each counted database, by incarnation."""
        self._counts = Counter[int]()
        self._pending: dict[str, None] = {}
        """The pending incarnations, of which the one that has waited longest is first."""

    def record_changed(self, incarnation: str) -> None:
        """Make a database pending, or forget it if it is not in the set."""
        if (number := self._numbers.pop(incarnation, None)) is not None:
            self._counts[number] -= 1
        self._pending.pop(incarnation, None)
        record = self._state.records.get(incarnation)
        if (
            record is not None
            and record.creation.app == self._app
            and record.phase != "quarantined"
            and fnmatchcase(record.creation.name, self._match)
        ):
            self._pending[incarnation] = None

    def note(self, records: Iterable[Record], findings: Iterable[Finding] = ()) -> None:
        """Count those of these databases whose ``findings`` will stay true, and make the others
        pending. ``records`` must be from before the scan."""
        by_name = {finding.database: finding for finding in findings}
        for record in records:
            self.record_changed(record.incarnation)
            finding = by_name.get(record.creation.name)
            if finding is None or finding.number is None or finding.error or finding.unknown[0]:
                continue
            is_unchanged = self._state.records.get(record.incarnation) is record
            if is_unchanged and record.phase == "hibernating":
                del self._pending[record.incarnation]
                self._numbers[record.incarnation] = finding.number
                self._counts[finding.number] += 1

    def take(self, names: Iterable[str]) -> tuple[Counter[int], list[str]]:
        """Return how many counted databases have each schema, and the incarnations of the pending
        ones, which are to be read from the end. The set's databases with these ``names`` are made
        pending, and are read before all others."""
        internals = (DatabaseName.internal_of(self._app, name) for name in names)
        records = [directory.chosen(self._state, internal) for internal in internals]
        named = [record for record in records if record is not None]
        self.note(named)
        pending = [*reversed(self._pending)]
        # The named databases have just been added, so they are at the beginning.
        pending += pending[: len(named)]
        del pending[: len(named)]
        return +self._counts, pending
