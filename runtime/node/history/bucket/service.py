"""A node's use of its cluster's bucket: uploads, eviction, the journal's compaction, retention,
erasure and restore tests.

Nothing here is on the path of a write. What fails is repeated, and shown by ``torpor status`` and
the metrics meanwhile. Methods that others call raise ``HistoryError`` and OSError.

The *journal* is the bucket's objects with the newest writes, which may not be in its segments yet.
The *catalog* has the databases' names and settings, the API keys and the limits. To *evict* a
database is to delete its local files once the bucket has them.
"""

from __future__ import annotations

import hashlib
import math
import re
import shutil
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec
import structlog
import trio
from attrs import define, frozen

from protocol.effects import Upload
from protocol.report.advice import Finding
from protocol.wire.records import Origin, Position
from runtime.common.machine import clock, randomness, timeouts
from runtime.common.machine.directories import write_atomic
from runtime.common.machine.reserve import DiskReserve
from runtime.node.history import compaction
from runtime.node.history.bucket import backup, encryption, restore_test, rewriting
from runtime.node.history.bucket.catalog import Catalog, Profile
from runtime.node.history.bucket.encryption import BucketError
from runtime.node.history.bucket.journal import Journal
from runtime.node.history.bucket.lag import NOTHING, Lag
from runtime.node.history.bucket.objects import Missing, Objects, Stored
from runtime.node.history.bucket.prefix import Listing, Prefix, lacking
from runtime.node.history.bucket.source import BucketSource, thread
from runtime.node.history.bucket.witness import Witness
from runtime.node.history.errors import Damaged, Gap, HistoryError
from runtime.node.history.locks import Locks
from runtime.node.history.segment import Segment
from runtime.node.history.service import Histories
from runtime.node.history.timeline import Timeline
from runtime.node.services import sweeps
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Erased, Service
from torpor.backoff import Backoff

DIRECTORY: Final = ".bucket"
"""The name of the folder in the data directory that holds the node's own files about the bucket."""
JOURNAL_S: Final = 600.0
"""The age in seconds at which a journal object is moved into segments and deleted. By then the
members have uploaded nearly all of its writes as segments."""
LATE_S: Final = 30.0
"""The status warns when the backup is behind by more than ``history.lag`` plus this many seconds,
or when its lag has been unknown for this many seconds."""
_UPLOADS: Final = 8
_SWEEP_S: Final = 3600.0
_OVERDUE: Final = 1.0
"""A value for ``_Uploaded.expires`` that is always in the past, so that every sweep checks the
history in the bucket again."""
_POLL_S: Final = 1.0
_BACKOFF_MAX_S: Final = 30.0
"""A background task that has failed is retried within this many seconds, even if it normally runs
less often, because the status warns until it has succeeded."""
_REWRITING_REST: Final = 10
"""If compacting the bucket's histories fails for a local reason, the next attempt waits this many
times as long as the failed one took, up to ``JOURNAL_S``. Each attempt may download a whole
database."""
_SHOWN: Final = 3
_RESURVEY_S: Final = 10.0
"""Seconds after which a check of the backup that has found something missing is repeated. The loss
is reported only if it is found again, because an upload may have been about to fix it."""
_SURVEY: Final = "survey"
_REWRITING: Final = "rewriting"
_TASKS: Final = (_REWRITING, "catalog", "journal", "compaction", "retention", _SURVEY)
_SPOOLED: Final = 2
"""A check of the backup copies the journal to the disk, and needs free space of up to this many
times the journal's size in the bucket."""
_POSITION: Final = re.compile(r"\d+\.\d+")

log = structlog.stdlib.get_logger("bucket")


@frozen
class Schedule:
    """The settings ``history.lag``, ``history.keep`` and ``history.test_every``, in seconds."""

    lag: float
    keep: float
    test_every: float


class _Uploaded(msgspec.Struct, array_like=True):
    """What this node has uploaded of one history. It is remembered so that the node need not list
    that history in the bucket again."""

    through: Position
    """A position that the bucket can restore."""
    files: str = ""
    """A digest of the names of this node's segments at its last complete upload. While it stays the
    same, there is nothing new to upload."""
    expires: float = 0.0
    """When the history's newest segment in the bucket expires, in Unix seconds, or 0 if it already
    had at the last upload. After that time, a sweep checks the history again. It is
    :data:`_OVERDUE` if this node has left expired segments in the bucket: the coordinator may never
    list the history again, so this node does so in each sweep."""


@define
class _Due:
    """A background upload of one history that has not succeeded yet. ``through`` is the position to
    reach, or None for the newest. ``since`` is when it was first requested, in Unix seconds."""

    through: Position | None
    checkpoints: bool
    since: float
    again: bool = False
    """Whether the upload was requested again during the current attempt. It is then repeated,
    because that attempt may have missed newer segments."""


def place(url: str, cluster: str) -> str:
    """Return a short hash of a bucket's URL and a cluster's id. A node stores its knowledge of
    earlier uploads under this id, so that it does not apply that knowledge to another bucket."""
    return hashlib.sha256(f"{url}/{cluster}".encode()).hexdigest()[:16]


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
        self._histories = histories
        self._directory = directory
        self._node = node
        self._reserve = reserve
        self._tasks = tasks
        self._witness = witness
        self._rolled_back = rolled_back
        self._store_checked = False
        self.objects: Final = objects
        self.opened: Final = trio.Event()
        """Set once this node has read the bucket's catalog and passed :meth:`check_store`, so that
        it may write to the bucket."""
        self.source: Final = BucketSource(self._prefix)
        self._journal = Journal(
            state,
            histories,
            self._prefix,
            witness,
            applying,
            self._require,
            partial(self._try, "journal"),
        )
        self._journal.changes.profile = profile
        node.on_record.append(self._journal.changes.record_changed)
        self._lag = Lag(state, histories.archiver, self._journal, self._uploaded_through, node.live)
        self._age = min(JOURNAL_S, max(schedule.keep, schedule.lag))
        self._tried = trio.Event()
        self._compared = False
        self._unknown_since: float | None = clock.now()
        self._errors: dict[str, str] = {}
        """The error message of each background task whose last attempt has failed, by the task's
        name. For an upload, the key is the id of its history."""
        self._due: dict[str, _Due] = {}
        self._uploaded: dict[str, _Uploaded] = {}
        self._saved = True
        self._stale: set[str] = set()
        """The histories whose newest position in the bucket still depends on expired segments,
        although this member has uploaded all that it has. They need a new checkpoint there."""
        self._verified: set[str] = set()
        """The histories whose uploads were read back from the bucket, so that their local files may
        be evicted."""
        self._erased: dict[str, bool] = {}
        """For each incarnation that this node has begun to erase from the bucket, whether it has
        finished."""
        self._left: dict[str, str] = {}
        """For each erased incarnation, what the bucket keeps of its unfinished uploads."""
        self._recovering: set[str] = set()
        """The incarnations whose writes in the journal wait to be moved into segments."""
        self._skipped_tests: dict[str, str] = {}
        """For each incarnation whose last restore test could not be completed, the reason."""
        self._failed_tests: dict[str, str] = {}
        self._losses: list[str] = []
        """A message for each thing that is missing from the backup, as a restore of the whole
        cluster would report it. Only losses that two checks in a row have found are listed."""
        self._suspected: set[str] = set()
        """The messages of the losses that the last check of the backup has found, for comparison
        with the next check. The positions are removed from the texts, because they advance in
        between."""
        self._tests = 0
        self._tested_at: float | None = None
        self._catalog_read = -math.inf
        self._locks = Locks()
        self._compacting = trio.Lock()
        self._uploads = trio.CapacityLimiter(_UPLOADS)
        self._file = directory / f"uploaded-{place(objects.url, objects.cluster)}.json"

    async def run(self) -> None:
        """Open the bucket, retrying until that succeeds, and then run all background tasks until
        cancelled."""
        backoff = Backoff(2 * _POLL_S, _BACKOFF_MAX_S / 3)
        while not (await self.check_store() and await self._try("catalog", self._begin)):
            self._tried.set()
            await trio.sleep(backoff.next())
        self.opened.set()
        self._tried.set()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._journal.run, self._schedule.lag)
            nursery.start_soon(self._lag.run)
            nursery.start_soon(self._compact_journal)
            nursery.start_soon(self._sweep)
            nursery.start_soon(self._rewrite_histories)
            nursery.start_soon(self._test_restores)

    async def check_store(self) -> bool:
        """Check against the bucket that this node's data directory was not rolled back to an older
        copy, and end the node if it was. Returns True if the check has passed, and False if it has
        failed or could not be made. Until it passes, this node neither writes nor deletes an
        object, because it might reuse positions of the backup for other writes (P71)."""
        if not self._store_checked:
            try:
                because = await thread(self._witness.evidence, self._prefix, self._journal.node)
            except (HistoryError, OSError) as error:
                self._fail("catalog", error)
                return False
            if because:
                self._rolled_back(because)
            self._store_checked = not because
        return self._store_checked

    def _begin(self) -> None:
        """Read the catalog, and load the list of earlier uploads. This comes first, because nothing
        may be written until this node's secret is known to be that of the other nodes."""
        for scratch in (restore_test.SCRATCH, rewriting.SCRATCH, _SURVEY):
            shutil.rmtree(self._directory / scratch, ignore_errors=True)
        self._prefix.use_key_of_catalog()
        known = self._journal.changes.known = self._stored_catalog()
        try:
            stored = msgspec.json.decode(self._file.read_bytes(), type=dict[str, _Uploaded])
        except OSError, msgspec.MsgspecError:
            return
        # If there is neither a catalog nor a journal, somebody has emptied the bucket, and the
        # stored list of uploads is wrong.
        if known or self._prefix.journal():
            self._uploaded = stored

    def _stored_catalog(self) -> Catalog:
        """Read the catalog without the journal, and replace any shard that is gone. This blocks."""
        catalog, lost_shards = self._prefix.catalog()
        if lost_shards:
            self._prefix.update(Catalog())
        return catalog

    async def flush(self) -> None:
        """Upload the newest writes to the journal, and save the list of uploads. This is called
        before the node stops."""
        if self.opened.is_set():
            await self._journal.flush()
            await self._save()

    async def _try(self, what: str, work: Callable[[], object]) -> bool:
        """Run ``work`` in a thread, and return whether it has succeeded. A failure is shown in the
        status under the task name ``what``, until a later call succeeds."""
        try:
            await thread(work)
        except (HistoryError, OSError) as error:
            self._fail(what, error)
            return False
        if self._errors.pop(what, None) is not None:
            log.info("bucket works again", what=what)
        return True

    def _fail(self, what: str, error: Exception) -> None:
        if not self._errors:  # Log one line for an outage, however many databases there are.
            log.warning("bucket fails", what=what, because=str(error))
        self._errors[what] = str(error)

    def _interval(self, task: str, usual_s: float) -> float:
        """Return the seconds until a periodic task runs again, which are fewer after a failure."""
        return min(usual_s, _BACKOFF_MAX_S) if task in self._errors else usual_s

    async def _opened(self) -> None:
        """Wait for the first attempt to open the bucket, and raise :class:`BucketError` unless it
        is open."""
        await self._tried.wait()
        if not self.opened.is_set():
            raise BucketError(self._errors.get("catalog", "the bucket has not been read yet"))

    # What the operator sees.

    def _uploaded_through(self, history: str) -> Position:
        known = self._uploaded.get(history)
        return NOTHING if known is None else known.through

    def _unknown(self) -> str:
        """Return the reason why this node cannot tell how far the backup is behind, or an empty
        string if it can."""
        if not self._compared:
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
        due = (upload.since for upload in self._due.values())
        times = (self._lag.oldest, self._journal.waiting_since, *due)
        return max(0.0, clock.now() - min(filter(None, times), default=math.inf))

    def about(self) -> dict[str, Any]:
        objects = self._prefix.objects
        behind = self.behind
        has_failed = bool(self._failed_tests or self._losses)
        return {
            "url": f"{objects.url}/{objects.cluster}",
            "lag_seconds": None if behind is None else round(behind, 3),
            "lag_unknown": self._unknown(),
            "requests": objects.requests.total(),
            "restore_tests": self._tests,
            "tested_at": self._tested_at,
            "passed": self._tested_at is not None and not (has_failed or self._skipped_tests),
            "skipped": bool(self._skipped_tests) and not has_failed,
            "faults": len(self._failed_tests) + len(self._losses) + len(self._prefix.unreadable),
        }

    def problems(self) -> list[Finding]:
        findings = [*self._lag_problems()]
        if self._losses:
            more = len(self._losses) - _SHOWN
            listed = "; ".join(self._losses[:_SHOWN]) + (f"; and {more} more" if more > 0 else "")
            detail = (
                "The members upload again what they have. Until then a restore would lose data."
            )
            summary = f"The backup is incomplete: {listed}"
            findings.append(Finding("critical", "backup-incomplete", summary, detail))
        for incarnation, because in [*self._failed_tests.items()][:_SHOWN]:
            if (record := self._state.records.get(incarnation)) is not None:
                summary = f"{record.creation.app}/{record.creation.name} cannot be restored"
                summary += f" from the bucket: {because}"
                findings.append(Finding("critical", "restore-test", summary, databases=1))
        for incarnation, because in [*self._skipped_tests.items()][:_SHOWN]:
            if (record := self._state.records.get(incarnation)) is not None:
                summary = f"The restore test of {record.creation.label} was skipped: {because}"
                detail = "It is unknown whether the bucket can restore it. This node tries again."
                findings.append(
                    Finding("warning", "restore-test-skipped", summary, detail, databases=1)
                )
        for because in [*self._prefix.unreadable.values()][:_SHOWN]:
            detail = "A segment is uploaded again if a member has it. Otherwise delete the object."
            findings.append(
                Finding("warning", "bucket-damaged", f"In the bucket, {because}", detail)
            )
        return findings

    def _lag_problems(self) -> Iterator[Finding]:
        behind = self.behind
        errors = [*self._errors.values()]
        because = next(iter((*errors, *self._journal.errors)), self._unknown() or "it is slow")
        detail = f"Databases keep working, and this node retries. The cause: {because}."
        if behind is None:
            if errors or clock.now() > (self._unknown_since or math.inf) + LATE_S:
                summary = "It is unknown whether the bucket has all writes"
                yield Finding("warning", "bucket-behind", summary, detail)
        elif behind and (errors or behind > self._schedule.lag + LATE_S):
            summary = "The bucket may lack writes"
            age = round(behind * 1e6)
            yield Finding("warning", "bucket-behind", summary, detail, age=age)
        elif errors:
            yield Finding("warning", "bucket-behind", "The bucket is not maintained", detail)

    # Uploads.

    async def upload(self, action: Upload) -> Position | None:
        """Upload the segments of a history that the bucket lacks, for the effect
        :class:`protocol.effects.Upload`. Returns the position up to which the bucket has all
        writes, or None if ``action.verify`` is set and this node has no files of the history."""
        history = action.incarnation
        verify = action.verify
        listed = action.listed
        try:
            head = await self._upload(history, action.through, True, verify, listed)
        except (HistoryError, OSError) as error:
            self._fail(history, error)
            raise
        self._errors.pop(history, None)
        return head and max(head, action.through)

    def _require(self, history: str, through: Position | None, checkpoints: bool = False) -> None:
        """Start a background upload of a history up to the position ``through``, which is retried
        until it succeeds. If ``through`` is None, the upload reaches this node's newest
        position."""
        if (due := self._due.get(history)) is not None:
            due.through = due.through and through and max(due.through, through)
            due.checkpoints |= checkpoints
            due.again = True
        elif through is None or self._uploaded_through(history) < through:
            self._due[history] = _Due(through, checkpoints, clock.now())
            self._tasks.start_soon(self._insist, history)

    async def _insist(self, history: str) -> None:
        """Run the pending upload of a history until it succeeds, or this node has no replica of it
        any more."""
        due = self._due[history]
        backoff = Backoff(_POLL_S, _BACKOFF_MAX_S)
        while history in self._state.replicas:
            due.again = False
            try:
                await self._upload(history, due.through, checkpoints=due.checkpoints)
            except (HistoryError, OSError) as error:
                self._fail(history, error)
                await trio.sleep(backoff.next())
                continue
            if not due.again:
                break
        del self._due[history]
        self._errors.pop(history, None)

    async def _upload(
        self,
        history: str,
        through: Position | None,
        checkpoints: bool,
        verify: bool = False,
        listed: bool = False,
    ) -> Position | None:
        """Upload the segments of a history that the bucket lacks. Returns the position that the
        bucket is known to reach, or None if ``verify`` is set and this node has no files of the
        history. For ``verify`` and ``listed``, see :class:`protocol.effects.Upload`."""
        await self._opened()
        async with self._locks(history), self._uploads:
            if history not in self._state.records:
                raise Gap("the database was dropped")
            retention = self._histories.retention
            # Do not use the member's own cutoff here, because a full disk advances that.
            window = self._histories.archiver.cutoff(), retention.bookmarks(history)
            try:
                put = partial(self._put, history, through, checkpoints, verify, listed, *window)
                known, head = await thread(lambda: self._histories.history(history).read(put))
            except Damaged as error:
                self._histories.archiver.discard(self._histories.history(history), error)
                raise
            if known is not None and known.through > self._uploaded_through(history):
                # A database that was awake for less than ``history.lag`` is in no journal object.
                self._journal.uncounted = True
            if known is not None and known != self._uploaded.get(history):
                self._uploaded[history] = known
                self._saved = False
            if verify and head is not None:
                self._verified.add(history)
            return head

    def _put(
        self,
        history: str,
        through: Position | None,
        checkpoints: bool,
        verify: bool,
        listed: bool,
        cutoff: int,
        bookmarks: list[Position],
    ) -> tuple[_Uploaded | None, Position | None]:
        """Do the blocking work of :meth:`_upload`. Returns what to remember about the upload, and
        the newest position that the bucket can restore."""
        prefix = self._prefix
        own = self._histories.history(history)
        known = self._uploaded.get(history)
        whole = own.timeline()
        ours = Timeline(history, whole.published())
        files = _digest(ours)
        head = ours.head()
        if verify and head is None and all(segment.empty for segment in ours.segments):
            return known, None
        if through is None:
            through = head
        elif not verify and whole.holds(Origin(history, through)):
            # The entries after the last write are not published, and change nothing.
            last = Position(through.generation, ours.archived(through.generation))
            through = min(through, last)
        current = known is not None and not 0 < known.expires < clock.now()
        unchanged = known and known.files == files and known.through >= (through or known.through)
        if known and current and unchanged and not (verify or listed):
            return known, known.through
        theirs = Timeline(history, prefix.listing(history))
        wanted = [*filter(None, [through]), *(bookmarks if checkpoints else ())]
        new = lacking(ours, theirs, wanted, checkpoints=checkpoints)
        if not self._state.syncing:
            # With other checkpoints, this member may still need writes that have expired there.
            both = Timeline(history, (*theirs.segments, *new))
            expired = {*both.needless(cutoff, (*wanted, *bookmarks))}
            new = [segment for segment in new if segment.kind != "writes" or segment not in expired]
        for segment in new:
            prefix.put(history, segment, own.file(segment))
        theirs = Timeline(history, (*theirs.segments, *new))
        their_head = theirs.head() or NOTHING
        # A member that was away for long may name a position that has expired in the bucket.
        if through is not None and (verify or their_head < through):
            try:
                theirs.plan(Origin(history, through))
            except Gap as gap:
                raise Gap(f"neither the bucket nor this member has all writes: {gap}") from None
        reached = max(through or Position(0, 0), known.through if known else Position(0, 0))
        if not checkpoints:
            known = msgspec.structs.replace(known or _Uploaded(reached), through=reached)
            if any(not segment.empty and segment.time <= cutoff for segment in new):
                known.expires = _OVERDUE
            return known, their_head
        # A node that syncs may not know the newest bookmarks.
        if not self._state.syncing and theirs.needless(cutoff, bookmarks):
            theirs = prefix.prune(history, cutoff, bookmarks)
        if verify:
            self._read_back(
                history,
                [
                    position
                    for position in wanted
                    if position == through or _can_restore(ours, position)
                ],
            )
        newest = max((segment.time for segment in theirs.segments), default=0)
        expires = newest / 1e9 + self._schedule.keep if newest > cutoff else 0.0
        stale_head = compaction.stale_head(theirs, cutoff)
        if stale_head and not compaction.stale_head(ours, cutoff):
            # This member's next checkpoint may be a week away, even if the database is awake.
            self._stale.add(history)
        if stale_head or theirs.needless(cutoff, bookmarks):
            expires = _OVERDUE
        return _Uploaded(reached, files, expires), their_head

    def _read_back(self, history: str, positions: Iterable[Position]) -> None:
        """Download and authenticate every segment that these positions need (H7). An acknowledged
        put is not enough, because the local files are about to be evicted, and the bucket then has
        the only copy."""
        listing = self._prefix.listing(history)
        theirs = Timeline(history, listing)
        plans = (theirs.plan(Origin(history, position)) for position in positions)
        needed = [segment for plan in plans for segment in plan.segments]
        self._prefix.get_all(listing, needed, None)

    async def evict(self, incarnation: str, generation: int) -> bool:
        """Delete the local segments of a database that was verified to be in the bucket, except for
        the empty ``link`` segments. This runs the effect :class:`protocol.effects.Evict`. Returns
        False, and deletes nothing, if the database is in use again or its upload was not
        verified."""
        history = self._histories.history(incarnation)

        def delete() -> bool:
            segments = history.segments()
            if any(
                segment.kind == "pin" and segment.generation > generation for segment in segments
            ):
                # This member has promised a reconfiguration to keep the segments (H6).
                return False
            # Delete the set-aside replicas of earlier generations first, because the segments are
            # needed to check that history has all of their contents.
            self._histories.archiver.delete_superseded(incarnation, generation)
            for segment in sorted(segments, key=lambda segment: segment.position, reverse=True):
                if segment.kind != "link":
                    history.file(segment).unlink(missing_ok=True)
            return True

        async with self._histories.archiver.files_lock(incarnation):
            replica = self._state.replicas.get(incarnation)
            if replica is None or replica.awake or incarnation not in self._verified:
                return False
            if replica.record.generation.number != generation:
                return False
            self._verified.remove(incarnation)
            return await self._histories.archiver.thread(delete)

    # Compaction (H9).

    async def _rewrite_histories(self) -> None:
        """Until cancelled, compact the histories in the bucket. One that has grown by many objects
        is compacted only by the database's coordinator. One that depends on expired objects is
        compacted by this member, because no other may know of that. If two nodes do it at once,
        they only waste requests (H8)."""
        growth = self._prefix.growth
        backoff = Backoff(_POLL_S, _BACKOFF_MAX_S)
        pause = backoff.next()
        while True:
            await trio.sleep(pause)
            if self._state.syncing:  # A syncing node may not know the newest bookmarks yet.
                continue
            failure = None
            began = trio.current_time()
            for history in sorted({*growth.due(), *self._stale}):
                replica = self._state.replicas.get(history)
                try:
                    if replica is not None and (
                        history in self._stale or self._node.coordinates(replica.record.peers)
                    ):
                        await self._rewrite(history)
                    else:
                        growth.forget(history)
                    self._stale.discard(history)
                except Missing:
                    continue  # Another node has deleted an object. The next round plans again.
                except (HistoryError, OSError) as error:
                    failure = error
            if failure is None:
                self._errors.pop(_REWRITING, None)
                backoff.reset()
            pause = backoff.next()
            if failure is not None:
                self._fail(_REWRITING, failure)
                if not isinstance(failure, BucketError):
                    rest = _REWRITING_REST * (trio.current_time() - began)
                    pause = max(pause, min(rest, JOURNAL_S))

    async def _rewrite(self, history: str) -> None:
        prefix = self._prefix
        scratch = self._directory / rewriting.SCRATCH

        def window() -> compaction.Window:
            return self._histories.retention.window(history)

        async def locked[T](work: Callable[..., T], *arguments: object) -> T:
            """Run one step of the compaction in a thread, under the history's lock, which uploads
            can take between the steps. Raises :class:`Missing` if the database was dropped or
            erased, so that no object is written after an erasure."""
            async with self._locks(history):
                if history in self._erased or history not in self._state.records:
                    raise Missing("the database was dropped")
                return await thread(work, *arguments)

        def expire(stale: bool) -> None:
            cutoff, _, bookmarks = window()
            head = compaction.stale_head(prefix.prune(history, cutoff, bookmarks), cutoff)
            if stale and head is not None:
                rewriting.rebase(prefix, history, head, cutoff, scratch, self._reserve)
                prefix.prune(history, cutoff, window().bookmarks)

        def plan() -> tuple[Listing, list[compaction.Merge]]:
            listing = prefix.listing(history)
            sizes = {segment: copies[0].size for segment, copies in listing.items()}
            return listing, compaction.merges(Timeline(history, listing), sizes, window())

        def thin() -> None:
            listing = prefix.listing(history)
            surplus = compaction.surplus_checkpoints(Timeline(history, listing), window())
            prefix.delete(listing, surplus)
            prefix.growth.compacted(history, len(listing) - len(surplus))

        await locked(expire, history in self._stale)
        while True:
            listing, merges = await thread(plan)
            if not merges:
                break
            for merge in merges:
                await locked(
                    rewriting.merge, prefix, history, listing, merge, scratch, self._reserve
                )
        await locked(thin)

    async def reencrypt(self, stored: Stored) -> None:
        """Replace an object that is encrypted with an old key by one with the current key. This
        takes the same locks as the deletion of a dropped database, so that it never puts back an
        object that was just deleted. A journal object is left to :meth:`empty_journal`, because a
        reader that misses one looks for its writes only in the segments."""
        folder, _, rest = stored.name.partition("/")
        scratch = self._directory / rewriting.SCRATCH
        replace = partial(rewriting.reencrypt, self.objects, stored, scratch, self._reserve)
        if folder == "db":
            history = rest.partition("/")[0]
            is_dropped = history not in self._state.records
            async with self._locks(history), self._compacting if is_dropped else nullcontext():
                await thread(replace)
            return
        if folder != "journal":
            async with self._compacting:
                await thread(replace)
        elif because := self._prefix.unreadable.get(stored.name):
            raise encryption.Damaged(because)

    # The journal.

    async def _compact_journal(self) -> None:
        """Compact the journal periodically. Each node compacts its own objects, and the older ones
        of any node, since that node may be dead. The journal is listed only while it may have
        objects, so an idle cluster sends no request."""
        sent = -1
        live = self._node.live()
        left = True

        def compact() -> None:
            nonlocal left
            node = self._journal.node
            now = clock.now()
            journal_objects = self._prefix.journal()
            old = [
                stored
                for stored in journal_objects
                if now - stored.time > self._age * (2 - stored.stem.endswith(node))
            ]
            self._expire_again(self._prefix.compact(old, self._erased))
            if self._prefix.unreadable:
                # The update notices if an operator has deleted an unreadable shard.
                self._prefix.update(Catalog())
            left = len(old) < len(journal_objects) or bool(self._prefix.unreadable)

        while True:
            await trio.sleep(self._interval("compaction", self._age / 2))
            if left or sent != self._journal.sent or live - self._node.live():
                sent = self._journal.sent
                left = True
                async with self._compacting:
                    await self._try("compaction", compact)
                await self._save_stale()
            while self._prefix.moved:
                await self._journal.changes.learn(self._prefix.moved.pop())
            if self._prefix.has_lost_shard:
                try:
                    await self.catalog(0)
                except (HistoryError, OSError) as error:
                    self._fail("compaction", error)
                    left = True
            live = self._node.live()

    def _expire_again(self, new: Iterable[Segment]) -> None:
        """Delete expired writes that a compaction of the journal has just stored as the segments
        ``new``, which happens after a long outage. Otherwise they could stay for ever, because no
        later upload may prune those histories. This blocks."""
        cutoff = self._histories.archiver.cutoff()
        for history in sorted({segment.history for segment in new if segment.time <= cutoff}):
            if history in self._state.records and not self._state.syncing:
                bookmarks = self._histories.retention.bookmarks(history)
                left = self._prefix.prune(history, cutoff, bookmarks)
                if compaction.stale_head(left, cutoff):
                    self._stale.add(history)

    async def _save_stale(self) -> None:
        """Save that the histories which need a new checkpoint in the bucket are overdue. No other
        node knows of their expired writes, so a restart of this one would leave them for ever."""
        if stale := self._stale & self._uploaded.keys():
            for history in stale:
                self._uploaded[history].expires = _OVERDUE
            self._saved = False
            await self._save()

    async def catalog(self, max_age: float) -> Catalog:
        """Return the bucket's catalog, including the changes in the journal. It is read again if
        the cached one is older than ``max_age`` seconds. The caller must not change it."""
        await self._opened()
        async with self._compacting:
            if (now := trio.current_time()) >= self._catalog_read + max_age:
                changes = self._journal.changes
                new, lost = await thread(self._compare_catalog, changes.known.copy())
                await changes.learn(new)
                await changes.resend(lost)
                self._catalog_read = now
        return self._journal.changes.known

    def _compare_catalog(self, known: Catalog) -> tuple[Catalog, Catalog]:
        """Read the journal and the catalog. Returns the entries that ``known`` lacks, and those
        that the bucket lacks. This blocks, and empties ``known``."""
        recent = Catalog()
        for _, entry in self._prefix.batches(self._prefix.journal()):
            recent.merge(entry.catalog)
        # Read the catalog after the journal, because the journal is compacted into it.
        stored = self._stored_catalog()
        self._prefix.has_lost_shard = False
        stored.merge(recent)
        new = known.merge(stored)
        lost = stored.merge(known)
        for catalog in (recent, stored, known):
            catalog.clear()
        return new, lost

    async def newest(self, incarnation: str) -> Position | None:
        """Return the newest position of a database that the bucket can restore, or None if there is
        none. The database's writes in the journal are first moved into segments, so that
        :attr:`source` can fetch that position."""

        def compact(only: set[str]) -> None:
            self._prefix.compact(self._prefix.journal(), self._erased, only)

        await self._opened()
        self._recovering.add(incarnation)
        async with self._compacting:
            # One pass over the journal serves all the recoveries that have waited for it.
            if incarnation in (waiting := self._recovering.copy()):
                await thread(compact, waiting)
                self._recovering -= waiting
        return Timeline(incarnation, await thread(self._prefix.listing, incarnation)).head()

    async def empty_journal(self) -> None:
        """Move all that the journal has into segments and the catalog."""
        prefix = self._prefix
        await self._opened()
        async with self._compacting:
            await thread(lambda: self._expire_again(prefix.compact(prefix.journal(), self._erased)))
        await self._save_stale()

    # Deleting.

    def watch_drops(self, dropped: Collection[str]) -> None:
        """Register the live collection of the dropped incarnations whose histories this node keeps.
        Each is recorded as dropped in the bucket's catalog, so that its segments there expire. The
        caller keeps the collection up to date."""
        self._journal.changes.dropped_here = dropped

    async def erase(self, erased: Erased) -> str:
        """Delete all that the bucket has of a dropped database. Returns why that is not done yet,
        or an empty string if it is. Every node does this, so the last one also deletes what another
        node was still uploading."""
        incarnation = erased.incarnation
        if self._erased.setdefault(incarnation, False):
            return ""
        drop = Catalog(dropped={incarnation: clock.latest()})

        def erase() -> None:
            self._prefix.update(drop)
            self._prefix.compact(self._prefix.journal(), self._erased, only=[incarnation])
            if left := self._prefix.erase([incarnation]):
                self._left[incarnation] = left
            for name, because in [*self._prefix.unreadable.items()]:
                if not name.startswith("db/"):
                    raise BucketError(
                        f"{because}, and may have rows of this database: delete that object"
                    )

        try:
            await self._opened()
            async with self._journal.lock:
                await self._journal.changes.learn(drop.copy())
                self._journal.omit(incarnation)
            async with self._locks(incarnation), self._compacting:
                await thread(erase)
        except HistoryError as error:
            return f"cannot erase it in the bucket: {error}"
        self._erased[incarnation] = True
        return ""

    def unerased(self, incarnations: Iterable[str]) -> list[str]:
        """Return a sentence for each thing that the bucket may keep of these erased databases."""
        left = {self._left.get(incarnation, "") for incarnation in incarnations}
        if self.objects.keeps_versions:
            left.add("the bucket keeps old versions of objects, until its own rules delete them")
        return sorted(left - {""})

    async def detach_forks(self, source: str) -> None:
        """Detach each history in the bucket that has segments of the history ``source``. That needs
        no member's files, so it includes evicted and dropped forks."""
        await self._opened()
        scratch = self._directory / rewriting.SCRATCH
        forks = await thread(self._prefix.forks, source)
        for fork in forks:
            record = self._state.records.get(fork)
            start = record and record.generation.start
            # These are the locks under which a history is deleted, so no checkpoint outlives it.
            async with self._locks(fork), self._compacting if record is None else nullcontext():
                if not self._erased.get(fork):
                    await thread(
                        rewriting.detach, self._prefix, fork, start, scratch, self._reserve
                    )
        # Abort these last. A node whose upload fails by that then finds nothing left to detach.
        if left := await thread(
            self.objects.delete_drafts, [f"db/{fork}" for fork in forks], f"{source}."
        ):
            self._left[source] = left

    async def _sweep(self) -> None:
        """Until cancelled, periodically apply the retention to the bucket, and start the uploads
        that no hibernation triggers. Those are of databases from before the bucket was configured,
        and of the full checkpoint that remains when all writes of a database have expired."""
        every = min(_SWEEP_S, self._age * 6, self._schedule.keep or 60)
        due = trio.current_time() + sweeps.first_delay("uploads", len(self._state.replicas))
        expiry_due = 0.0
        while True:
            await trio.sleep(_POLL_S)
            self._unknown_since = (self._unknown_since or clock.now()) if self._unknown() else None
            # The engine stops retrying when another member has uploaded, and so the warning ends.
            for history in self._errors.keys() - {*_TASKS, *self._state.uploads, *self._due}:
                del self._errors[history]
            if not self._state.syncing and trio.current_time() >= due:
                due = trio.current_time() + every
                overdue = [
                    key for key, known in self._uploaded.items() if known.expires == _OVERDUE
                ]
                for history in dict.fromkeys((*self._coordinated_here(), *overdue)):
                    await timeouts.give_way()
                    if await thread(self._needs_upload, history):
                        self._require(history, None, checkpoints=True)
                await self._save()
            if not self._state.syncing and trio.current_time() >= expiry_due:
                await self._expire_dropped()
                expiry_due = trio.current_time() + self._interval("retention", every)

    def _coordinated_here(self) -> list[str]:
        """Return the incarnations of this node's replicas for which it does the background jobs,
        because it is the coordinator among their members."""
        return [
            key
            for group in self._state.catalog.groups()
            if self._node.coordinates(group.example.peers)
            for key in group.records
            if key in self._state.replicas
        ]

    def _needs_upload(self, history: str) -> bool:
        """Return whether this node's segments of a history have changed since its last complete
        upload, or segments in the bucket are due to expire. This blocks."""
        known = self._uploaded.get(history)
        if known is not None and 0 < known.expires < clock.now():
            return True
        try:
            ours = Timeline(history, self._histories.history(history).timeline().published())
        except OSError:
            return False
        return ours.head() is not None and (known is None or known.files != _digest(ours))

    async def _expire_dropped(self) -> None:
        # Expire a database only when the journal has none of its writes, because a compaction would
        # put them back.
        before = clock.earliest() - self._schedule.keep - 3 * self._age
        dropped = self._journal.changes.known.dropped
        expired = [key for key, at in dropped.items() if at < before]
        if not expired:
            # Another node may have done what this one has failed to do.
            self._errors.pop("retention", None)
            return

        def expire() -> None:
            self._prefix.erase(expired)
            self._prefix.update(Catalog(), forget=expired)

        async with self._compacting:
            if await self._try("retention", expire):
                for incarnation in expired:
                    dropped.pop(incarnation, None)

    async def _save(self) -> None:
        for history in self._uploaded.keys() - self._state.replicas.keys():
            del self._uploaded[history]
        if not self._saved:
            data = msgspec.json.encode(self._uploaded)
            self._saved = True
            try:
                self._directory.mkdir(mode=0o700, exist_ok=True)
                # The file only saves work: if it is lost, these histories are listed once more.
                await thread(partial(write_atomic, self._file, data, durable=False))
            except OSError:
                self._saved = False

    # Restore tests.

    async def _test_restores(self) -> None:
        """Until cancelled, test the restore of a random database every ``history.test_every``, and
        repeat the tests that have failed or were skipped. The whole backup is checked for missing
        objects at the start, before each round of tests, and more often while something seems to be
        missing."""
        every = self._schedule.test_every or math.inf
        due = trio.current_time() + every
        backoff = Backoff(_POLL_S, _BACKOFF_MAX_S)
        resurvey = Backoff(_RESURVEY_S, _SWEEP_S)
        while True:
            try:
                await self._survey()
            except (HistoryError, OSError) as error:
                self._fail(_SURVEY, error)
                await trio.sleep(backoff.next())
                continue
            self._errors.pop(_SURVEY, None)
            backoff.reset()
            if trio.current_time() >= due:
                # A syncing node coordinates nothing, and would forget the tests that have failed.
                while self._state.syncing:  # noqa: ASYNC110 (the engine has no callback)
                    await trio.sleep(_POLL_S)
                own = [
                    incarnation
                    for incarnation in self._coordinated_here()
                    if incarnation in self._uploaded
                ]
                for results in (self._failed_tests, self._skipped_tests):
                    for history in results.keys() - own:
                        del results[history]
                sample = randomness.CURRENT.get().sample(own, min(1, len(own)))
                for history in sorted({*self._failed_tests, *self._skipped_tests, *sample}):
                    await self._test_restore(history)
                due = trio.current_time() + (min(every, JOURNAL_S) if self._failed_tests else every)
            again = trio.current_time() + resurvey.next()
            if not self._losses:
                resurvey.reset()
            await trio.sleep_until(min(due, again) if self._suspected else due)

    async def _survey(self) -> None:
        """Check the whole backup for missing data, and upload again what this node has of that.
        This compares the catalog with the directory, and reads the bucket as ``torpor init --from``
        does. Unlike that command, this node knows how far it has uploaded, so it also notices if
        the newest objects are gone."""
        await self.catalog(0)
        await self._journal.flush()
        if not self._compared:
            self._compared = True
            await trio.sleep(sweeps.first_delay("backup check", len(self._state.replicas)))
        sent = {key: known.through for key, known in self._uploaded.items()}
        for key, span in self._journal.spans.items():
            sent[key] = max(
                sent.get(key, NOTHING), span.sent if span.after < span.sent else NOTHING
            )
        losses, behind = await thread(self._read_survey, self._reserve.spare(), sent)
        incomplete = [key for key in behind if key in self._state.replicas]
        losses += [loss for key in incomplete for loss in behind[key]]
        self._losses = [loss for loss in losses if _POSITION.sub("", loss) in self._suspected]
        self._suspected = {_POSITION.sub("", loss) for loss in losses}
        if self._losses:
            log.warning("backup incomplete", losses=len(self._losses), because=self._losses[0])
            for history in incomplete:
                await self._upload_again(history)

    def _read_survey(
        self, spare: int, sent: dict[str, Position]
    ) -> tuple[list[str], dict[str, list[str]]]:
        """Examine the backup. Returns the losses that a restore would report, and the histories
        that end before their position in ``sent``, each with its further losses. This blocks, and
        consumes ``sent``."""
        if _SPOOLED * sum(stored.size for stored in self._prefix.journal()) > spare:
            raise HistoryError("this node has too little free disk space to check the backup")
        scratch = self._directory / _SURVEY
        self._directory.mkdir(mode=0o700, exist_ok=True)
        try:
            survey = backup.survey(self._prefix, scratch)
        finally:
            shutil.rmtree(scratch, ignore_errors=True)
        behind: dict[str, list[str]] = {}
        # Free one entry at a time, because freeing all at once would hold the interpreter's lock.
        while survey.databases:
            database, origin = survey.databases.pop()
            if origin.position < sent.pop(origin.history, NOTHING):
                loss = f"{database.app}/{database.name} ends at {origin.position}"
                behind[origin.history] = [f"{loss}, before its last writes"]
        return survey.losses, behind | {key: [] for key, at in sent.items() if at > NOTHING}

    async def _test_restore(self, history: str) -> None:
        scratch = self._directory / restore_test.SCRATCH
        try:
            async with self._locks(history):
                if (known := self._uploaded.get(history)) is None or history in self._erased:
                    return
                test = partial(restore_test.run, self._prefix, history, known.through, scratch)
                position = await thread(test, self._reserve)
        except restore_test.Inconclusive as error:
            log.warning("restore not tested", incarnation=history, because=str(error))
            self._skipped_tests[history] = str(error)
            return
        except HistoryError as error:
            log.warning("restore test failed", incarnation=history, because=str(error))
            self._failed_tests[history] = str(error)
            await self._upload_again(history)
        else:
            log.info("restore tested", incarnation=history, position=str(position))
            self._failed_tests.pop(history, None)
        self._skipped_tests.pop(history, None)
        self._tests += 1
        self._tested_at = clock.now()

    async def _upload_again(self, history: str) -> None:
        if (known := self._uploaded.get(history)) is not None:
            # Forget which files were uploaded, so that the bucket is listed and gets what it has
            # lost.
            known.files = ""
        self._require(history, None, checkpoints=True)
        async with self._journal.lock:
            self._journal.rewind(history)


def _can_restore(timeline: Timeline, position: Position) -> bool:
    return timeline.holds(Origin(timeline.history, position))


def _digest(timeline: Timeline) -> str:
    names = " ".join(segment.name for segment in timeline.segments)
    return hashlib.sha256(names.encode()).hexdigest()[:16]
