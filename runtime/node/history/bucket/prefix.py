"""What one cluster has in a bucket: segments, journal and catalog.

Everything here blocks, and knows nothing of a node. An object is deleted only after those that
replace it are stored. So a reader that takes the journal first, and then the segments and the
catalog, misses nothing, even while the cluster goes on (H8).
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

import msgspec
import zstandard

from protocol.wire.records import Origin, Position
from runtime.common.pages.compression import decompress
from runtime.node.history.bucket.catalog import Catalog
from runtime.node.history.bucket.encryption import BLOCK, Damaged, Secret, WrongSecret
from runtime.node.history.bucket.objects import Missing, Objects, Stored, Unavailable, timestamp
from runtime.node.history.compaction import Growth
from runtime.node.history.errors import Gap
from runtime.node.history.segment import Segment, Write, pack_entries, parse_all, verify
from runtime.node.history.timeline import Timeline

BATCH: Final = 16 << 20
"""Bytes of writes that are in memory at one time, give or take one object of the journal."""
_LARGEST: Final = 1 << 30
"""Bytes of the contents of a journal entry or a catalog."""
_RELISTS: Final = 5
_COUNTED: Final = re.compile(r"\w+-(?P<count>[0-9]+)-(?P<node>\w+)")

T = TypeVar("T")


class Range(NamedTuple):
    """All committed writes of ``(after, through]`` in one generation."""

    history: str
    generation: int
    after: int
    through: int
    writes: list[Write]

    @property
    def size(self) -> int:
        return sum(len(write.command) for write in self.writes)


class Serial(NamedTuple):
    """Chains the journal objects of one node, so that a missing one is noticed. ``number``
    rises, and is about the time in Unix ns once the node knows that. ``previous`` is 0 for
    the first one of a process."""

    node: str
    number: int
    previous: int


class Entry(msgspec.Struct):
    """One object of the journal: what one node has seen within ``history.lag``."""

    ranges: list[Range] = []
    catalog: Catalog = msgspec.field(default_factory=Catalog)
    serials: list[Serial] = []
    """One for each object that this entry is made of."""


Listing = dict[Segment, list[Stored]]
"""Each segment with its copies. There are several if two nodes have uploaded it."""


class Prefix:
    """Reads and writes one cluster's objects. All methods raise
    :class:`runtime.node.history.bucket.encryption.BucketError`."""

    def __init__(self, objects: Objects) -> None:
        self.objects = objects
        self.growth: Final = Growth()
        self.unreadable: dict[str, str] = {}
        """Object → why it was rejected. Until it has been read, it counts as absent, so an upload
        replaces it."""

    # Segments.

    def listing(self, history: str, unreadable: bool = False) -> Listing:
        """List the segments of a history, each with its copies. Objects that were rejected before
        are included only with ``unreadable``."""
        found: Listing = {}
        for stored in (self.objects.list if unreadable else self._list)(f"db/{history}"):
            for segment in parse_all([stored.stem]):
                found.setdefault(segment, []).append(stored)
        self.growth.listed(history, len(found))
        return found

    def put(self, history: str, segment: Segment, path: Path, *, read_back: bool = False) -> None:
        """Upload a segment's file, and delete any unreadable copies of it. The file is verified
        first, because encryption would otherwise vouch for a file that this disk has corrupted. So
        this also raises OSError and :class:`runtime.node.history.errors.Damaged`. With
        ``read_back``, the new object is then downloaded and authenticated."""
        verify(path, segment)
        stem = f"db/{history}/{segment.name}"
        with path.open("rb") as file:
            self.objects.put(stem, iter(partial(file.read, BLOCK), b""), read_back=read_back)
        self._delete([name for name in [*self.unreadable] if name.startswith(f"{stem}~")])

    def get(self, copies: Sequence[Stored], path: Path | None) -> None:
        """Download the first intact copy of a segment. Without a ``path`` it is only read and
        authenticated. Raises OSError too."""
        for stored in copies:
            try:
                with (path or Path("/dev/null")).open("wb") as file:
                    file.writelines(self.objects.get(stored))
                self.unreadable.pop(stored.name, None)
                return
            except (Damaged, WrongSecret, Missing) as error:
                if not isinstance(error, Missing):
                    self.unreadable[stored.name] = str(error)
                if stored is copies[-1]:
                    raise

    def prune(self, history: str, cutoff: int, bookmarks: Iterable[Position]) -> Timeline:
        """Delete what is older than ``cutoff`` (Unix ns), and needless by what the bucket itself
        lists (H8). Returns what is left."""
        # A listing is not atomic. If another node merges meanwhile, it may miss both the old
        # segments and the new one, and what comes before that gap would seem needless.
        found = self.listing(history) | self.listing(history)
        needless = Timeline(history, found).needless(cutoff, bookmarks)
        self.delete(found, needless)
        return Timeline(history, found.keys() - needless)

    def delete(self, listing: Listing, segments: Iterable[Segment]) -> None:
        """Delete the listed copies of these segments, in this order."""
        self._delete(stored.name for segment in segments for stored in listing[segment])

    def erase(self, history: str) -> None:
        """Delete all segments of a history."""
        self._delete(stored.name for stored in self.objects.list(f"db/{history}"))
        self.objects.delete_drafts(f"db/{history}")
        self.growth.forget(history)

    # The journal.

    def append(self, node: str, entry: Entry, count: int = 0) -> None:
        """Add an object to the journal. Its name repeats the sender's ``count`` from the entry's
        catalog, so that a node need not read the whole journal before it starts."""
        self.objects.put(f"journal/{timestamp()}-{count}-{node}", [pack(entry)])

    def count_above(self, node: str, store: str, known: int) -> int | None:
        """Return a count of this node's store that is higher than ``known``, or None if the bucket
        has none. Names only select the objects to read, since only contents are authenticated."""
        for stored in reversed(self.journal()):
            named = _COUNTED.fullmatch(stored.stem)
            if named and named["node"] == node and int(named["count"]) > known:
                for _, entry in self.batches([stored]):
                    if (count := entry.catalog.counts.get(store, 0)) > known:
                        return count
        # Read the catalog after the journal, because the journal is compacted into it.
        count = self.catalog()[0].counts.get(store, 0)
        return count if count > known else None

    def journal(self) -> list[Stored]:
        return self._list("journal")

    def batches(
        self, objects: Iterable[Stored], wanted: Callable[[Entry], bool] = lambda _: True
    ) -> Iterator[tuple[list[Stored], Entry]]:
        """These objects of the journal, joined into entries of about :data:`BATCH` bytes. Those
        that are unreadable, or were compacted meanwhile, are left out."""
        read = list[Stored]()
        joined = Entry()
        size = 0
        for stored in objects:
            with suppress(Missing):
                if (entry := self._read(stored, Entry)) is not None and wanted(entry):
                    read.append(stored)
                    joined.ranges += entry.ranges
                    joined.serials += entry.serials
                    joined.catalog.merge(entry.catalog)
                    size += sum(entry_range.size for entry_range in entry.ranges)
            if size >= BATCH:
                yield read, joined
                read = []
                joined = Entry()
                size = 0
        if read:
            yield read, joined

    def compact(
        self, objects: Iterable[Stored], erased: Container[str] = (), only: str = ""
    ) -> list[Segment]:
        """Move what these objects of the journal have into segments and catalog, and delete them.
        Most of it is there already. Writes of ``erased`` histories are left out. With ``only``,
        objects that have nothing of that incarnation stay. Returns the new segments."""
        new: list[Segment] = []

        def wanted(entry: Entry) -> bool:
            named = {
                entry_range.history for entry_range in entry.ranges
            } | entry.catalog.databases.keys()
            return not only or only in named

        for read, entry in self.batches(objects, wanted):
            for history, ranges in by_history(entry.ranges).items():
                if history not in erased:
                    there = Timeline(history, self.listing(history))
                    for entry_range in merged(
                        entry_range for entry_range in ranges if not there.covers(*entry_range[1:4])
                    ):
                        segment, data = pack_entries(*entry_range)
                        self.objects.put(f"db/{history}/{segment.name}", [data])
                        new.append(segment)
            entry.catalog.compacted = {
                serial.node: serial.number for serial in sorted(entry.serials)
            }
            if entry.catalog:
                self.update(entry.catalog)
            self._delete(stored.name for stored in read)
        return new

    # The catalog.

    def catalog(self) -> tuple[Catalog, list[Stored]]:
        """The join of the catalogs, without the journal's changes, and the objects that have it.
        Raises :class:`WrongSecret` if the secret opens none of them."""
        for _ in range(_RELISTS):
            found = Catalog()
            read = list[Stored]()
            foreign = None
            # If an object is missing, another node has replaced it, and the folder is listed again.
            with suppress(Missing):
                for stored in self.objects.list("catalog"):
                    try:
                        found.merge(unpack(self.objects.read(stored), Catalog, stored))
                        read.append(stored)
                    except (Damaged, WrongSecret) as error:
                        self.unreadable[stored.name] = str(error)
                        foreign = error if isinstance(error, WrongSecret) else foreign
                if foreign is not None and not read:
                    raise foreign
                return found, read
        raise Unavailable(f"the catalog in {self.objects.url} changes too fast to be read")

    def use_key_of_catalog(self) -> None:
        """Encrypt with the first of the secret's keys that opens a catalog. During a rotation,
        other nodes may still lack the keys before it."""
        secret = self.objects.secret
        for key in secret.keys if secret.others else ():
            with suppress(WrongSecret):
                Prefix(self.objects.with_secret(Secret(key))).catalog()
                others = tuple(other for other in secret.keys if other != key)
                self.objects.secret = Secret(key, others)
                return

    def update(self, changes: Catalog, forget: Collection[str] = ()) -> Catalog:
        """Replace the catalogs by their join with ``changes``, and return it. ``forget``: dropped
        incarnations that need no mention any more. If there is no catalog, even an empty one is
        written: it shows other nodes whether they have the same secret."""
        found, read = self.catalog()
        changed = bool(found.merge(changes))
        forgotten = [
            found.dropped.pop(incarnation) for incarnation in forget if incarnation in found.dropped
        ]
        if changed or forgotten or len(read) != 1:
            self.objects.put(f"catalog/{timestamp()}", [pack(found)])
            self._delete(stored.name for stored in read)
        return found

    def _list(self, folder: str) -> list[Stored]:
        found = self.objects.list(folder)
        for name in self.unreadable.keys() - {stored.name for stored in found}:
            if name.startswith(f"{folder}/"):  # An operator has deleted this unreadable object.
                self.unreadable.pop(name, None)
        return [stored for stored in found if stored.name not in self.unreadable]

    def _read(self, stored: Stored, kind: type[T]) -> T | None:
        try:
            return unpack(self.objects.read(stored), kind, stored)
        except (Damaged, WrongSecret) as error:
            self.unreadable[stored.name] = str(error)
            return None

    def _delete(self, names: Iterable[str]) -> None:
        for name in names:
            self.objects.delete([name])
            self.unreadable.pop(name, None)


def pack(value: object) -> bytes:
    """Return the contents of an object that holds this value."""
    return zstandard.compress(msgspec.msgpack.encode(value), 1)


def unpack(data: bytes, kind: type[T], stored: Stored) -> T:
    """Decode the contents of an object. Raises :class:`Damaged`."""
    try:
        return msgspec.msgpack.decode(decompress(data, "zstd", _LARGEST), type=kind)
    except (msgspec.MsgspecError, ValueError) as error:
        raise Damaged(f"the object {stored.name} is of another version: {error}") from None


def by_history(ranges: Iterable[Range]) -> dict[str, list[Range]]:
    found = defaultdict[str, list[Range]](list)
    for entry_range in ranges:
        found[entry_range.history].append(entry_range)
    return found


def merged(ranges: Iterable[Range]) -> list[Range]:
    """Join the ranges that touch or overlap. Where they overlap they have the same writes,
    whichever member sent them (H1)."""
    found: list[Range] = []
    for entry_range in sorted(ranges, key=lambda entry_range: entry_range[:4]):
        if not found or found[-1][:2] != entry_range[:2] or found[-1].through < entry_range.after:
            found.append(entry_range._replace(writes=list(entry_range.writes)))
        elif (last := found[-1]).through < entry_range.through:
            last.writes.extend(write for write in entry_range.writes if write.index > last.through)
            found[-1] = last._replace(through=entry_range.through)
    return found


def lacking(
    ours: Timeline, theirs: Timeline, positions: Iterable[Position], *, checkpoints: bool
) -> list[Segment]:
    """Which of our segments to upload, the small ones first.

    Members cut their segments at different places, so contents count and not names.

    Args:
        ours: The published segments of a member.
        theirs: Those in the bucket.
        positions: They are to be restorable afterwards, as far as ``ours`` has them.
        checkpoints: Also those that only make a restore faster, or let older ones expire.
    """
    history = ours.history
    there = set(theirs.segments)
    newest = max((checkpoint.position for checkpoint in theirs.checkpoints()), default=None)
    base = max(
        (checkpoint.position for checkpoint in theirs.checkpoints() if not checkpoint.parent),
        default=None,
    )
    oldest = theirs.oldest()
    chosen: set[Segment] = set()
    for segment in ours.segments:
        if segment.history != history or segment in there:
            continue
        if segment.kind == "link":
            chosen.update([segment] if theirs.link(segment.generation) is None else [])
        elif segment.kind != "checkpoint":
            expired = oldest is not None and segment.position <= oldest
            if not (expired or theirs.covers(segment.generation, segment.after, segment.through)):
                chosen.add(segment)
    for segment in ours.checkpoints() if checkpoints else ():
        rebases = not segment.parent and segment.position == newest != base
        if newest is None or segment.position > newest or rebases:
            chosen.update(ours.chain(segment))
    starts = [segment.position for segment in chosen if segment.kind == "link"]
    for origin in (Origin(history, position) for position in (*starts, *positions)):
        if not Timeline(history, there | chosen).holds(origin):
            with suppress(Gap):
                chosen.update(ours.plan(origin).segments)
    return sorted(
        chosen - there,
        key=lambda segment: (segment.kind == "checkpoint", segment.position, segment.name),
    )
