"""Rebuilds a cluster from the bucket of an earlier one (``torpor init --from``).

    init      surveys the old prefix, and stores what to create beside the new cluster's store
    founder   creates each database as evicted, then the limits, and the API keys last
    members   fetch a database from the old prefix at its first use, or else in the background

A client with a key would create an empty database under a name that is not back yet. That is why
the keys are last (F420). Each step may be repeated, so a restart only continues the work.
"""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
import structlog
import trio

from protocol.effects import Answer
from protocol.ids import DatabaseName, dot_of
from protocol.inputs import Archived, CreateFrom, CreateKey, Input, SetLimits, SetPreference
from protocol.report.advice import Finding
from protocol.state.node import NodeState
from protocol.wire.records import NO_PREFERENCE, Origin, Position, Record
from runtime.history.bucket import backup
from runtime.history.bucket.backup import Address, Survey
from runtime.history.bucket.catalog import Database
from runtime.history.bucket.encryption import BucketError, Secret
from runtime.history.bucket.service import DIRECTORY, Bucket
from runtime.history.bucket.source import BucketSource, thread
from runtime.history.directory import History
from runtime.history.errors import HistoryError, Unavailable
from runtime.history.segment import Segment
from runtime.history.service import Histories
from runtime.machine.directories import sync_directory, write_atomic
from runtime.monitoring.peer_query import PeerQuery
from runtime.settings.kinds import InvalidValue, bucket_url
from runtime.transport.network import Network

ADDRESS: Final = "old-cluster.json"
"""Has the old history secret. Each node that needs it gets it from another."""
SURVEY: Final = "rebuild.json"
"""Exists on the founder until all that it names is created."""
_SPOOL: Final = "old-journal"
_POLL_S: Final = 1.0
_RETRY_S: Final = 10.0
_CREATIONS: Final = 8
_SHOWN: Final = 10

Operate = Callable[[Callable[[int], Input]], Awaitable[Answer]]

log = structlog.stdlib.get_logger("bucket")


def prepare(
    data_dir: Path, url: str, secret_file: Path, partial: bool, advance: Callable[[int], object]
) -> str:
    """Survey the backup at ``url``, for a cluster that is about to be founded in ``data_dir``.
    Returns a report for the operator. Raises :class:`BucketError`, also if something is missing and
    ``partial`` is not set, and OSError."""
    try:
        address = backup.locate(bucket_url(url), Secret.read(secret_file))
    except InvalidValue as error:
        raise BucketError(f"--from: {error}") from None
    with tempfile.TemporaryDirectory(dir=data_dir, prefix=".survey-") as scratch:
        found = backup.survey(address.open(), Path(scratch, _SPOOL), advance)
    if found.losses and not partial:
        more = len(found.losses) - _SHOWN
        listed = "; ".join(found.losses[:_SHOWN]) + (f"; and {more} more" if more > 0 else "")
        raise BucketError(f"the backup is incomplete: {listed}. --partial restores the rest")
    _store(data_dir / DIRECTORY / ADDRESS, address)
    _store(data_dir / DIRECTORY / SURVEY, found)
    last = f", last written {backup.utc(found.newest)}" if found.newest else ""
    counts = f"{len(found.databases)} databases and {len(found.keys)} API keys"
    lines = [f"{address!r} has {counts}{last}", *(f"warning: {one}" for one in found.losses)]
    return "".join(f"torpor: {line}\n" for line in lines)


def abandon(data_dir: Path) -> None:
    """Before an ordinary founding: an ``init --from`` may have been cut off here."""
    shutil.rmtree(data_dir / DIRECTORY, ignore_errors=True)


def _store(path: Path, value: object) -> None:
    path.parent.mkdir(mode=0o700, exist_ok=True)
    write_atomic(path, msgspec.json.encode(value), durable=True, private=True)
    sync_directory(path.parent.parent)


class Rebuild:
    """A node's part in it. It is also the source of the old cluster's histories.

    Args:
        state: The engine's. It is only read.
        operate: Gives the engine an operator's input, and returns its answer.
        feed: Gives the engine an outcome.
        bucket: The new cluster's own.
    """

    def __init__(
        self,
        state: NodeState,
        data_dir: Path,
        histories: Histories,
        network: Network,
        live: Callable[[], set[str]],
        operate: Operate,
        feed: Callable[[Input], None],
        bucket: Bucket | None,
    ) -> None:
        self._bucket = bucket
        self._state, self._directory, self._histories = state, data_dir / DIRECTORY, histories
        self._live, self._operate, self._feed = live, operate, feed
        self._address = PeerQuery(network, state.config.peer, "old cluster", bytes, self._stored)
        self._source: BucketSource | None = None
        self._opening = trio.Lock()
        self._creating = ""
        """What the founder is doing, or waiting for."""
        self._taken: list[str] = []
        self._fetched: set[str] = set()
        self._unfetched: dict[str, str] = {}
        """Incarnation → why its last fetch has failed, or nothing."""

    async def run(self) -> None:
        """Until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._create_all)
            nursery.start_soon(self._fetch_all)

    def problems(self) -> list[Finding]:
        found: list[Finding] = []
        if self._creating:
            summary = f"The cluster is being restored: {self._creating}"
            found.append(Finding("warning", "rebuilding", summary, "The old API keys come last."))
        if self._taken:
            summary = f"Not restored, since the name was taken: {', '.join(self._taken[:_SHOWN])}"
            then = "Drop these databases, and restart this node."
            found.append(
                Finding("critical", "rebuilding", summary, then, databases=len(self._taken))
            )
        if count := len(self._unfetched):
            summary = f"Databases still to be copied from the old cluster's bucket: {count}"
            error = next(filter(None, self._unfetched.values()), "")
            severity = "warning" if error else "info"
            found.append(Finding(severity, "rebuilding", summary, error, databases=count))
        return found

    # The founder.

    async def _create_all(self) -> None:
        file, state = self._directory / SURVEY, self._state
        try:
            survey = msgspec.json.decode(file.read_bytes(), type=Survey)
        except FileNotFoundError:
            return
        except (OSError, msgspec.MsgspecError) as error:
            self._creating = f"{file} cannot be read ({error}); begin again with torpor init --from"
            return
        while state.syncing or len(self._live()) < state.config.replication_factor:
            self._creating = f"it waits until {state.config.replication_factor} nodes have joined"
            await trio.sleep(_POLL_S / 5)
        queue, done = iter(survey.databases), 0

        async def create() -> None:
            nonlocal done
            for database, origin in queue:
                self._creating = f"{done} of {len(survey.databases)} databases are created"
                await self._create(database, origin)
                done += 1

        async with trio.open_nursery() as nursery:
            for _ in range(_CREATIONS):
                nursery.start_soon(create)
        for one in survey.limits:
            if one.key not in state.quotas:
                await self._insist(
                    one.key, lambda n, its=one: SetLimits(0, n, its.app, ((its.kind, its.value),))
                )
        for key in survey.keys:
            if all(key.id != known.id for known in state.keys.values()):
                facts = key.id, key.sha256, key.app, key.scope, key.expires, key.name, key.databases
                await self._insist(f"key {key.id}", lambda n, its=facts: CreateKey(0, n, *its))
        self._creating = ""
        # Only what is left stays, or a restart would bring back what was dropped since.
        left = [one for one in survey.databases if f"{one[0].app}/{one[0].name}" in self._taken]
        try:
            await thread(_store, file, Survey(left)) if left else await thread(file.unlink)
        except OSError as error:
            self._creating = f"it is done, but {file} is still there ({error}); delete it"
        log.info("cluster restored", databases=done - len(left), keys=len(survey.keys))

    async def _insist(self, what: str, make: Callable[[int], Input]) -> None:
        while (answer := await self._operate(make)).problem is not None:
            self._creating = f"{what} is not created yet: {answer.detail}"
            await trio.sleep(_POLL_S)

    async def _create(self, database: Database, origin: Origin) -> None:
        app, name, wish = database.app, database.name, database.preference
        internal = DatabaseName.internal_of(app, name)
        # A smaller cluster, as for a drill, gives it the replicas that the settings say.
        replicas = wish.replicas if wish.replicas <= len(self._live()) else 0
        while not (found := self._state.living(internal)):
            answer = await self._operate(
                lambda n: CreateFrom(
                    0, n, app, name, origin, (), replicas, database.expires, evicted=True
                )
            )
            if answer.problem is not None:
                self._creating = f"{app}/{name} is not created yet: {answer.detail}"
            if not self._state.living(internal):
                await trio.sleep(_POLL_S if answer.problem else _POLL_S / 50)
        record = found[0]
        if record.creation.origin != origin:
            self._taken.append(f"{app}/{name}")
        elif wish != NO_PREFERENCE and record.preference == NO_PREFERENCE:
            await self._operate(
                lambda n: SetPreference(0, n, record.incarnation, wish.sleep_after, replicas)
            )

    # The members.

    def _is_old(self, history: str) -> bool:
        """Whether it is an incarnation that this cluster has never had."""
        with suppress(ValueError):
            return dot_of(history) not in self._state.context
        return False

    async def _fetch_all(self) -> None:
        state, seen = self._state, None
        while True:
            await trio.sleep(_RETRY_S if any(self._unfetched.values()) else _POLL_S)
            if state.syncing or (seen == state.leaves and not self._unfetched):
                continue
            seen = dict(state.leaves)
            self._unfetched = {
                key: self._unfetched.get(key, "")
                for key, one in state.replicas.items()
                if one.record.generation.evicted
                and key not in self._fetched
                and not (self._bucket and self._bucket.has(key))  # or it is evicted on purpose
                and self._is_old(one.record.generation.origin.history)
            }
            for key in [*self._unfetched]:
                if (replica := state.replicas.get(key)) is not None:
                    await self._fetch(replica.record)
            if self._source is not None and not self._unfetched and not self._creating:
                await self.erase("")

    async def _fetch(self, record: Record) -> None:
        key, generation, history = record.incarnation, record.generation, self._histories.history
        try:
            had = (await thread(history(key).timeline)).holds(generation.origin)
            await self._histories.fetch(key, generation, record.peers)
            await self._histories.archiver.link(key)
        except (HistoryError, OSError) as error:
            self._unfetched[key] = f"{record.creation.app}/{record.creation.name}: {error}"
            return
        self._fetched.add(key)
        del self._unfetched[key]
        if not had:  # so the engine has it uploaded to this cluster's own prefix
            self._feed(Archived(0, key, Position(generation.number, generation.index)))

    async def erase(self, _incarnation: str) -> str:
        """Delete this node's copy of the old journal, which has writes of many databases. It is
        made again if it is needed. The old prefix is the operator's to delete."""
        async with self._opening:
            self._source = None
            await thread(shutil.rmtree, self._directory / _SPOOL, True)
        return ""

    # The old prefix, as a source of histories.

    def _stored(self, _subject: str = "") -> bytes:
        with suppress(OSError):
            return self._directory.joinpath(ADDRESS).read_bytes()
        return b""

    async def _open(self) -> BucketSource:
        """The caller holds ``_opening``."""
        if self._source is None:
            if not (text := self._stored()):
                text = max((await self._address.send(self._live())).values(), default=b"")
            try:
                address = msgspec.json.decode(text, type=Address)
            except msgspec.MsgspecError:
                raise Unavailable("the node on which torpor init --from ran is down") from None
            await thread(_store, self._directory / ADDRESS, address)
            await thread(backup.spool, prefix := address.open(), self._directory / _SPOOL)
            self._source = BucketSource(prefix)
        return self._source

    def _old(self, history: str) -> str:
        """The old cluster's history that this one is, or begins with. Empty: none."""
        record = self._state.records.get(history)
        old = history if record is None else record.generation.origin.history
        return old if self._is_old(old) else ""

    async def segments(self, history: str) -> list[Segment]:
        if not (old := self._old(history)):
            return []
        async with self._opening:
            source = await self._open()
            spooled = await thread(History(self._directory / _SPOOL / old).segments)
        return [*spooled, *await source.segments(old)]

    async def download(self, history: str, segment: Segment, path: Path) -> None:
        old = self._old(history) or history
        async with self._opening:
            source = await self._open()
            with suppress(FileNotFoundError):
                spooled = History(self._directory / _SPOOL / old).file(segment)
                await thread(shutil.copyfile, spooled, path)
                return
        await source.download(old, segment, path)
