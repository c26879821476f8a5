"""Executes the effects that concern history, as a real node's history service does.

A transfer takes time, and uses the sources that are reachable when it ends. The random times come
from a stream of their own, so history does not shift the rest of a run.

A generation's *sources* are the peers from which its first rows may be fetched.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from protocol import effects, inputs
from protocol.wire.records import Generation, Position, Record
from sim import timings
from sim.rqlite.history import Gap, History, Rows
from sim.streams import between
from sim.violation import Violation
from sim.world.site import NodeHandle, Site

DISK_FULL = "no space left on device"
BUCKET_DOWN = "the bucket does not respond"

Gather = Callable[[str, Iterable[str]], History]
"""A function that gets the name of a history and some peers, and returns all that can be collected
of that history."""


class Histories:
    """The history service of one node process."""

    def __init__(self, machine: Site, node: NodeHandle) -> None:
        self._machine = machine
        self._disk = machine.disk
        self._node = node
        self._bucket = machine.world.bucket
        self._rng = machine.streams["history"]

    def _later(self, bounds: timings.Range, call: Callable[..., None], *arguments: object) -> None:
        """Call ``call(*arguments)`` after a random time within ``bounds``, which a slow disk
        multiplies, unless the node has exited by then."""
        took = between(self._rng, bounds) * self._disk.slowness
        self._machine.schedule.after(took, self._if_alive, call, arguments)

    def _after_bucket_request(self, call: Callable[..., None], *arguments: object) -> None:
        """Call ``call(*arguments)`` after the duration of a request to the bucket, unless the node
        has exited by then."""
        took = between(self._rng, timings.UPLOAD) * self._bucket.slowness
        self._machine.schedule.after(took, self._if_alive, call, arguments)

    def _if_alive(self, call: Callable[..., None], arguments: tuple[object, ...]) -> None:
        if self._node.alive:
            call(*arguments)

    def _gather(self, name: str, sources: Iterable[str]) -> History:
        """Return the history ``name``, merged from this node's disk and from the disks of those
        peers in ``sources`` that can be reached."""
        machine = self._machine
        merged = History()
        for site in (*(machine.sites[peer] for peer in sources if peer in machine.sites), machine):
            reachable = site.responds and machine.world.groups.connected(machine.host, site.host)
            if (site is machine or reachable) and name in site.disk.histories:
                merged.merge(site.disk.histories[name], provisional=True)
        return merged

    def fetch(self, action: effects.Fetch) -> None:
        self._later(timings.FETCH, self._fetch, action)

    def _fetch(self, action: effects.Fetch) -> None:
        self._node.feed(inputs.Fetched, action.request, action.incarnation, self.fetch_now(action))

    def fetch_now(self, action: effects.Fetch) -> str:
        """Fetch the history that a generation begins with, without delay: from this node and its
        peers, or else from the bucket. Returns the error, or an empty string on success."""
        if self._disk.full:
            return DISK_FULL
        error = self._try_copy(action, self._gather)
        if error and self._archive_running(action):
            error = self._try_copy(action, self._gather)
        if not error or not self._machine.settings.config.bucket:
            return error
        self._bucket.requests += 1
        return (
            f"{error}; {BUCKET_DOWN}"
            if self._bucket.down
            else self._try_copy(action, self._gather_with_bucket)
        )

    def origin_rows(self, record: Record) -> Rows | None:
        """Return the rows that the record's generation begins with, or None if no member that this
        node reaches has them. Unlike a fetch, this stores nothing."""
        history = self._gather(record.incarnation, record.peers)
        return history.origin_rows(record.generation.origin)

    def _archive_running(self, action: effects.Fetch) -> bool:
        """Make this node and the reachable sources archive the entries that their running rqlited
        has applied, as the members of an awake database do on request. Returns whether any node has
        archived."""
        machine = self._machine
        flushed = False
        for site in (machine, *(machine.sites[source] for source in action.sources)):
            rqlited = site.running(action.internal)
            connected = machine.world.groups.connected(machine.host, site.host)
            if rqlited and rqlited.replayed and site.responds and connected and not site.disk.full:
                site.disk.archive(rqlited.directory, rqlited.applied)
                flushed = True
        return flushed

    def _try_copy(self, action: effects.Fetch, gather: Gather) -> str:
        """Call :meth:`_copy`. Returns the description of what is missing, or an empty string on
        success."""
        try:
            self._copy(action, gather)
        except Gap as gap:
            return str(gap)
        return ""

    def _gather_with_bucket(self, name: str, sources: Iterable[str]) -> History:
        merged = self._gather(name, sources)
        merged.merge(self._bucket.history(name))
        return merged

    def _copy(self, action: effects.Fetch, gather: Gather) -> None:
        """Store in this node's history the rows that the generation begins with, and the end of the
        previous generation's log. Raises Gap, and changes nothing, if ``gather`` cannot supply
        them."""
        generation = action.generation
        own = gather(action.incarnation, action.sources)
        origin = generation.origin
        end = generation.end
        start = Position(generation.number, generation.index)
        published = own.chain.get(generation.number) == generation and own.holds(start)
        if not origin.history:
            rows = ()
        elif (rows := own.origin_rows(origin)) is None:
            rows = gather(origin.history, action.sources).rows(origin.position, origin.term)
        if end is not None and not published:
            own.rows(end.position, end.term)
        history = self._disk.history(action.incarnation)
        history.merge(own)
        history.origins[origin] = rows
        if end is not None and end in own.tails:
            history.tails[end] = own.tails[end]
        if history.chain.get(generation.number) == generation:
            history.begin(generation)

    def begin(self, internal: str, incarnation: str, generation: Generation) -> None:
        """Record a generation in this node's history, and move the Raft directory of an earlier
        generation to the trash."""
        directory = self._disk.directory(incarnation)
        if directory is not None and directory.generation < generation.number:
            if directory.pid:
                subject = f"{internal}'s directory of generation {directory.generation}"
                raise Violation("old-data", f"{subject} is set aside under pid {directory.pid}")
            self._disk.move_to_trash(incarnation)
        self._disk.history(incarnation).begin(generation)

    def archive(self, action: effects.Archive) -> None:
        self._machine.checks.archives(self._machine, action)
        self._later(timings.ARCHIVE, self._archive, action)

    def _archive(self, action: effects.Archive) -> None:
        disk = self._disk
        incarnation = action.incarnation
        through = action.through
        directory = disk.directory(incarnation)
        error = DISK_FULL if disk.full else ""
        last_write = 0
        if not error:
            if action.request:
                self._link(incarnation)
            if directory is not None and directory.generation == action.generation:
                if action.request:
                    log = disk.history(incarnation).log(action.generation)
                    through = max(through, directory.snapshot_index, log.reach(directory.cut))
                    last_write = max(directory.writes(through), default=0)
                disk.archive(directory, through, action.checkpoint)
                if directory.received:
                    self._fill_gap(incarnation)
            if not disk.history(incarnation).holds(Position(action.generation, through)):
                error = f"history lacks {Position(action.generation, through)}"
        position = Position(action.generation, through)
        self._node.feed(inputs.Archived, incarnation, position, error, action.request, last_write)

    def _link(self, incarnation: str) -> None:
        """Record the database's current generation in this node's history, if that generation began
        with an empty database. It is missing there if this member joined later, or has never
        started its rqlited."""
        record = self._node.engine.state.records.get(incarnation)
        if record is not None and not record.generation.origin.history:
            self._disk.history(incarnation).begin(record.generation)

    def _fill_gap(self, incarnation: str) -> None:
        """Copy missing entries from the histories of the other members. This member was sent a
        snapshot instead of those entries, but the others have archived them (H2)."""
        record = self._node.engine.state.records.get(incarnation)
        if record is not None:
            self._disk.history(incarnation).merge(self._gather(incarnation, record.peers))

    def read_log_end(self, action: effects.ReadLogEnd) -> None:
        self._later(timings.ARCHIVE, self._read_log_end, action)

    def _read_log_end(self, action: effects.ReadLogEnd) -> None:
        directory = self._disk.directory(action.incarnation)
        end = None
        if directory is not None and directory.generation == action.generation:
            if directory.pid:
                raise Violation(
                    "one-process", f"{action.internal}'s log is read under pid {directory.pid}"
                )
            end = self._disk.keep_tail(directory)
        self._node.feed(inputs.LogEndRead, action.request, action.incarnation, end)

    def upload(self, action: effects.Upload) -> None:
        self._after_bucket_request(self._upload, action)

    def _upload(self, action: effects.Upload) -> None:
        own = self._disk.history(action.incarnation)
        verify = action.verify
        error = ""
        reached = None
        if verify and not any(log.checkpoints for log in own.logs.values()):
            verify = False
        elif not (error := self._put(action, own)):
            head = self._bucket.history(action.incarnation).head() if action.listed else None
            reached = max(action.through, head or action.through)
        outcome = action.through, verify and not error, error, reached
        self._node.feed(inputs.Uploaded, action.incarnation, *outcome)

    def _put(self, action: effects.Upload, own: History) -> str:
        """Put this node's history ``own`` into the bucket. Returns the error, or an empty string on
        success. Unless ``action.verify`` is set, a put that the bucket has acknowledged is assumed
        to be stored."""
        bucket = self._bucket
        stored = bucket.history(action.incarnation)
        if stored.covers(own) and not (action.verify or action.listed):
            # Anything that is new consists of log ranges without writes, which need no request to
            # the bucket.
            stored.merge(own)
        else:
            bucket.requests += 1
            if bucket.down or not bucket.put(action.incarnation, own):
                return BUCKET_DOWN
        assumed_stored = not action.verify and own.holds(action.through)
        if assumed_stored or (stored.holds(action.through) and stored.covers(own)):
            return ""
        return f"the bucket lacks {action.through}"

    def evict(self, action: effects.Evict) -> None:
        self._machine.checks.evicts(self._machine, action)
        self._disk.histories.pop(action.incarnation, None)
        self._disk.delete_origin_file(action.incarnation)
