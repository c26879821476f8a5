"""A node's use of its cluster's bucket: opens it, runs the background tasks, and reports the lag.

Nothing here is on the path of a write. What fails is repeated, and shown by ``torpor status`` and
the metrics meanwhile. Methods that others call raise ``HistoryError`` and OSError.

The *journal* is the bucket's objects with the newest writes, which may not be in its segments yet.
The *catalog* has the databases' names and settings, the API keys and the limits.
"""

from __future__ import annotations

import math
import shutil
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

import trio
from attrs import frozen

from protocol.report.advice import Finding
from runtime.common.machine import clock
from runtime.common.machine.reserve import DiskReserve
from runtime.node.history.bucket import restore_test, rewriting
from runtime.node.history.bucket.access import BACKOFF_MAX_S, POLL_S, SURVEY, Access
from runtime.node.history.bucket.catalog import Profile
from runtime.node.history.bucket.checks import Checks
from runtime.node.history.bucket.journal import Journal
from runtime.node.history.bucket.lag import Lag
from runtime.node.history.bucket.maintenance import Maintenance
from runtime.node.history.bucket.objects import Objects
from runtime.node.history.bucket.prefix import Prefix
from runtime.node.history.bucket.source import BucketSource, thread
from runtime.node.history.bucket.uploads import Uploads
from runtime.node.history.bucket.witness import Witness
from runtime.node.history.errors import HistoryError
from runtime.node.history.service import Histories
from runtime.node.services import sweeps
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Erased, Service
from torpor.backoff import Backoff

DIRECTORY: Final = ".bucket"
"""The name of the folder in the data directory that holds the node's own files about the bucket."""
LATE_S: Final = 30.0
"""The status warns when the backup is behind by more than ``history.lag`` plus this many seconds,
or when its lag has been unknown for this many seconds."""
_SWEEP_S: Final = 3600.0


@frozen
class Schedule:
    """The settings ``history.lag``, ``history.keep`` and ``history.test_every``, in seconds."""

    lag: float
    keep: float
    test_every: float


class Bucket(Service):
    """Keeps this node's part of the backup in the bucket up to date. It runs in the node's event
    loop.

    Args:
        directory: The local folder for this service's own files.
        applying: The generation of each database whose log this node applies, by incarnation.
        rolled_back: Ends the node if ``witness`` finds that its data directory was rolled back. It
            gets the evidence as text.
        profile: Returns the cluster's present credentials, and this node's settings.
        tasks: A nursery that outlives all callers.
    """

    def __init__(
        self,
        objects: Objects,
        schedule: Schedule,
        node: LocalNode,
        histories: Histories,
        directory: Path,
        *,
        applying: Callable[[], Mapping[str, int]],
        reserve: DiskReserve,
        witness: Witness,
        rolled_back: Callable[[str], None],
        profile: Callable[[], Profile],
        tasks: trio.Nursery,
    ) -> None:
        state = node.state
        self._prefix = Prefix(objects)
        self._schedule = schedule
        self._state = state
        self._witness = witness
        self._rolled_back = rolled_back
        self._store_checked = False
        self.objects: Final = objects
        self.opened: Final = trio.Event()
        """Set once this node has read the bucket's catalog and passed :meth:`check_store`, so that
        it may write to the bucket."""
        self.source: Final = BucketSource(self._prefix)
        access = self._access = Access(self._prefix, self.opened, directory, reserve)
        self.uploads: Final = Uploads(
            access, node, histories, keep=schedule.keep, on_advance=self._count_upload, tasks=tasks
        )
        self._journal = Journal(
            state,
            histories,
            self._prefix,
            witness,
            applying,
            self.uploads.require,
            partial(self._access.attempt, "journal"),
        )
        self._journal.changes.profile = profile
        node.on_record.append(self._journal.changes.record_changed)
        self._lag = Lag(state, histories.archiver, self._journal, self.uploads.through, node.live)
        self.maintenance: Final = Maintenance(
            access,
            node,
            histories,
            self._journal,
            self.uploads,
            lag=schedule.lag,
            keep=schedule.keep,
        )
        self._checks = Checks(
            access,
            state,
            self._journal,
            self.uploads,
            self.maintenance,
            test_every=schedule.test_every,
        )
        self._unknown_since: float | None = clock.now()
        self._first_known = math.inf
        """When this process first knew the lag, in Unix seconds."""

    async def run(self) -> None:
        """Open the bucket, retrying until that succeeds, and then run all background tasks until
        cancelled."""
        backoff = Backoff(2 * POLL_S, BACKOFF_MAX_S / 3)
        while not (await self.check_store() and await self._access.attempt("catalog", self._begin)):
            self._access.tried.set()
            await trio.sleep(backoff.next())
        self.opened.set()
        self._access.tried.set()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._journal.run, self._schedule.lag)
            nursery.start_soon(self._lag.run)
            nursery.start_soon(self.maintenance.compact_journal)
            nursery.start_soon(self._sweep)
            nursery.start_soon(self.maintenance.rewrite_histories)
            nursery.start_soon(self._checks.run)

    async def check_store(self) -> bool:
        """Check against the bucket that this node's data directory was not rolled back to an older
        copy, and end the node if it was. Returns True if the check has passed, and False if it has
        failed or could not be made. Until it passes, this node neither writes nor deletes an
        object, because it might reuse positions of the backup for other writes (P71)."""
        if not self._store_checked:
            try:
                because = await thread(self._witness.evidence, self._prefix, self._journal.node)
            except (HistoryError, OSError) as error:
                self._access.fail("catalog", error)
                return False
            if because:
                self._rolled_back(because)
            self._store_checked = not because
        return self._store_checked

    def _begin(self) -> None:
        """Read the catalog, and load the list of earlier uploads. This comes first, because nothing
        may be written until this node's secret is known to be that of the other nodes."""
        for scratch in (restore_test.SCRATCH, rewriting.SCRATCH, SURVEY):
            shutil.rmtree(self._access.directory / scratch, ignore_errors=True)
        self._prefix.use_key_of_catalog()
        known = self._journal.changes.known = self.maintenance.stored_catalog()
        self.uploads.load(has_catalog=bool(known))

    def _count_upload(self) -> None:
        # A database that was awake for less than ``history.lag`` is in no journal object.
        self._journal.uncounted = True

    async def _sweep(self) -> None:
        """Until cancelled, periodically apply the retention to the bucket, and start the uploads
        that no hibernation triggers."""
        every = min(_SWEEP_S, self.maintenance.journal_age * 6, self._schedule.keep or 60)
        due = trio.current_time() + sweeps.first_delay("uploads", len(self._state.replicas))
        expiry_due = 0.0
        while True:
            await trio.sleep(POLL_S)
            if self._unknown():
                self._unknown_since = self._unknown_since or clock.now()
            else:
                self._unknown_since = None
                self._first_known = min(self._first_known, clock.now())
            self.uploads.clear_old_failures()
            if not self._state.syncing and trio.current_time() >= due:
                due = trio.current_time() + every
                await self.uploads.sweep()
            if not self._state.syncing and trio.current_time() >= expiry_due:
                await self.maintenance.expire_dropped()
                expiry_due = trio.current_time() + self._access.interval("retention", every)

    async def flush(self) -> None:
        """Upload the newest writes to the journal, and save the list of uploads. This is called
        before the node stops."""
        if self.opened.is_set():
            await self._journal.flush()
            await self.uploads.save()

    async def erase(self, erased: Erased) -> str:
        return await self.maintenance.erase(erased.incarnation)

    # What the operator sees.

    def _unknown(self) -> str:
        """Return the reason why this node cannot tell how far the backup is behind, or an empty
        string if it can."""
        if not self._checks.has_compared:
            return "this node has not read the bucket since it started"
        if self._state.syncing:
            return "this node has not merged the directories of a majority"
        if self._journal.changes.is_behind:
            return "this node is still comparing its directory with the bucket's catalog"
        return self._lag.unknown

    @property
    def behind(self) -> float | None:
        """The lag of the backup: the age in seconds of the oldest write or catalog change on this
        node that the bucket is not known to have. It is 0 if there is none, and None if the lag is
        unknown."""
        if self._unknown():
            return None
        times = (self._lag.oldest, self._journal.waiting_since, *self.uploads.waiting_since)
        return max(0.0, clock.now() - min(filter(None, times), default=math.inf))

    def about(self) -> dict[str, Any]:
        objects = self._prefix.objects
        behind = self.behind
        return {
            "url": f"{objects.url}/{objects.cluster}",
            "lag_seconds": None if behind is None else round(behind, 3),
            "lag_unknown": self._unknown(),
            "requests": objects.requests.total(),
            **self._checks.about(),
        }

    def problems(self) -> list[Finding]:
        return [*self._lag_problems(), *self._checks.problems()]

    def _lag_problems(self) -> Iterator[Finding]:
        behind = self.behind
        errors = self._access.errors
        because = next(iter((*errors, *self._journal.errors)), self._unknown() or "it is slow")
        detail = f"Databases keep working, and this node retries. The cause: {because}."
        if behind is None:
            if errors or clock.now() > (self._unknown_since or math.inf) + LATE_S:
                summary = "It is unknown whether the bucket has all writes"
                yield Finding("warning", "bucket-behind", summary, detail)
        elif behind and (errors or self._is_late(behind)):
            summary = "The bucket may lack writes"
            age = round(behind * 1e6)
            yield Finding("warning", "bucket-behind", summary, detail, age=age)
        elif errors:
            yield Finding("warning", "bucket-behind", "The bucket is not maintained", detail)

    def _is_late(self, behind: float) -> bool:
        """Return whether a lag of this many seconds deserves a warning. A restarted node has
        forgotten what it has sent to the journal, so it first gets the time to send that again."""
        return min(behind, clock.now() - self._first_known) > self._schedule.lag + LATE_S
