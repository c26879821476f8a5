"""Segments, journal and catalog in a directory, and what ``torpor init --from`` finds there."""

from __future__ import annotations

import itertools
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from protocol.wire.records import (
    ApiKey,
    AppLimit,
    Generation,
    LogEnd,
    Origin,
    Position,
)
from runtime.common.machine.directories import Directories
from runtime.common.machine.reserve import DiskReserve
from runtime.node.history import compaction
from runtime.node.history.bucket import backup, rewriting
from runtime.node.history.bucket.catalog import Catalog
from runtime.node.history.bucket.encryption import BucketError, Secret, WrongSecret
from runtime.node.history.bucket.objects import Objects, Stored
from runtime.node.history.bucket.prefix import Entry, Prefix, Range, Serial, lacking
from runtime.node.history.bucket.s3 import Unavailable
from runtime.node.history.directory import History
from runtime.node.history.errors import Damaged
from runtime.node.history.handlers import rebuild
from runtime.node.history.segment import Segment, Write, read_entries, write_entries
from runtime.node.history.timeline import Timeline
from tests.node.history.bucket.catalogs import (
    CLUSTER,
    KEY,
    ONE,
    SECRET,
    TWO,
    damage,
    database,
    survey,
)

REVOKED = ApiKey("0000000a", b"k" * 32, "shop", "write", 0, "", "aa", revoked=True)


@pytest.fixture
def prefix(directory: str) -> Prefix:
    return Prefix(Objects(directory, CLUSTER, SECRET))


def writes(after: int, through: int, history: str = ONE, generation: int = 1) -> Range:
    """Each index is a write, and its own time."""
    made = [Write(n, n, f"{history} {n}".encode()) for n in range(after + 1, through + 1)]
    return Range(history, generation, after, through, made)


def link(history: str = ONE) -> Segment:
    return Segment(history, 1, 1, 1, "link", 1)


def put(prefix: Prefix, place: Path, *things: Range | Segment) -> None:
    for piece in things:
        segment = write_entries(place, *piece) if isinstance(piece, Range) else piece
        place.joinpath(segment.name).touch()
        prefix.put(segment.history, segment, place / segment.name)


def stored(prefix: Prefix, place: Path, history: str = ONE) -> list[int]:
    """The indexes of all writes in its segments, with repetitions."""
    found: list[int] = []
    for segment, copies in prefix.listing(history).items():
        prefix.get(copies, place / "segment")
        found += [write.index for write in read_entries(place / "segment", segment)]
    return sorted(found)


def restore(prefix: Prefix, place: Path, new: str = "d" * 32, **how: Any) -> rebuild.Prepared:
    """Restore from the bucket as ``torpor init --from`` does, into the cluster ``new`` in the same
    bucket."""
    (place / "data").mkdir(exist_ok=True)
    successor = rebuild.Successor("peer", 3, Prefix(Objects(prefix.objects.url, new, SECRET)))
    request = rebuild.Request(Prefix(prefix.objects), **how)
    return rebuild.prepare(place / "data", request, lambda _profile: successor)


def test_catalogs_merge_in_any_order_and_neither_a_drop_nor_a_revocation_is_undone() -> None:
    limit, later = AppLimit("shop", "rate", 1, "aa", 5), AppLimit("shop", "rate", 2, "aa", 3)
    parts = [
        Catalog({ONE: database("a", change=2), TWO: database("b")}, keys={KEY.digest: KEY}),
        Catalog({ONE: database("a", generation=2)}, limits={limit.key: later}),
        Catalog(dropped={TWO: 5.0}, keys={KEY.digest: REVOKED}, limits={limit.key: limit}),
    ]
    joined = {ONE: database("a", generation=2, change=2)}
    for order in itertools.permutations(parts):
        whole = Catalog()
        for part in order:
            assert whole.merge(part)
        assert whole == Catalog(joined, {TWO: 5.0}, {KEY.digest: REVOKED}, {limit.key: later})
        assert not any(map(whole.merge, parts))


@pytest.mark.slow
def test_H8_journal_is_deleted_only_after_segments_and_catalog_hold_its_entries(
    prefix: Prefix, directory: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The test interrupts a compaction before each of its requests in turn. The journal has
    overlapping ranges of writes from two leaders."""
    prefix.update(Catalog())
    put(prefix, tmp_path, link(), writes(1, 4))
    prefix.append("a", Entry([writes(1, 3)], Catalog({ONE: database("a")})))
    prefix.append("a", Entry([writes(4, 6)]))
    prefix.append("b", Entry([writes(5, 9)]))
    request, before = Objects._request, shutil.copytree(directory, tmp_path / "before")
    for allowed in itertools.count():
        shutil.rmtree(directory)
        shutil.copytree(before, directory)
        left = iter(range(allowed))

        def failing(*arguments: object, left: object = left) -> object:
            if next(left, None) is None:
                raise BucketError("cut off")
            return request(*arguments)

        with monkeypatch.context() as patch:
            patch.setattr(Objects, "_request", failing)
            try:
                prefix.compact(prefix.journal())
                break
            except BucketError:
                pass
        assert survey(prefix, tmp_path) == ({"a": "1.9"}, [])
        prefix.compact(prefix.journal())
        assert (prefix.journal(), survey(prefix, tmp_path)) == ([], ({"a": "1.9"}, []))
        assert len(prefix.objects.list("catalog")) == 1
    assert allowed > 10
    assert stored(prefix, tmp_path) == [*range(2, 10)]


def test_erasure_keeps_writes_of_other_databases_in_the_same_journal_object(
    prefix: Prefix, tmp_path: Path
) -> None:
    prefix.append("a", Entry([writes(1, 3), writes(1, 5, TWO)]))
    prefix.append("a", Entry([writes(5, 6, TWO)]))
    prefix.compact(prefix.journal(), {ONE}, only=[ONE])
    assert (stored(prefix, tmp_path), stored(prefix, tmp_path, TWO)) == ([], [2, 3, 4, 5])
    assert [entry.ranges for _, entry in prefix.batches(prefix.journal())] == [[writes(5, 6, TWO)]]


def test_erasure_deletes_foreign_copies_and_only_the_named_drafts_of_a_fork(
    prefix: Prefix, directory: str, tmp_path: Path
) -> None:
    put(prefix, tmp_path, link(), link(TWO))
    source, fork = (Path(directory, CLUSTER, "db", history) for history in (ONE, TWO))
    kept = {*fork.iterdir(), fork / f"{TWO}.own~0#1"}
    for file in (source / "copy.bak", fork / f"{ONE}.inherited~0#1", *kept):
        file.touch()
    assert prefix.erase([ONE]) == prefix.objects.delete_drafts([f"db/{TWO}"], f"{ONE}.") == ""
    assert {*source.iterdir(), *fork.iterdir()} == kept


def test_journal_is_not_read_again_for_each_database(prefix: Prefix, tmp_path: Path) -> None:
    for index in range(1, 21):
        prefix.append("a", Entry([writes(index, index + 1)]))
    prefix.append("a", Entry([writes(1, 3, TWO)]))
    for number in range(5):
        assert prefix.compact(prefix.journal(), only=[f"aa-{number}-asleep"]) == []
    assert prefix.objects.requests["get"] == 21
    prefix.append("a", Entry([writes(3, 4, TWO)]))
    prefix.compact(prefix.journal(), only=[TWO])
    assert prefix.objects.requests["get"] == 23
    assert (stored(prefix, tmp_path, TWO), len(prefix.journal())) == ([2, 3, 4], 20)


def test_journal_is_compacted_without_hiding_a_gap_or_mixing_generations(
    prefix: Prefix, tmp_path: Path
) -> None:
    """A segment across the gap would say that the missing entries had no writes."""
    ranges = [writes(1, 5), writes(2, 3), writes(4, 6), writes(8, 9), writes(9, 11, generation=2)]
    prefix.append("a", Entry(ranges))
    new = prefix.compact(prefix.journal())
    covered = [(segment.generation, segment.after, segment.through) for segment in new]
    assert covered == [(1, 1, 6), (1, 8, 9), (2, 9, 11)]
    assert stored(prefix, tmp_path) == [2, 3, 4, 5, 6, 9, 10, 11]


@pytest.mark.parametrize("folder", ["journal", "catalog"])
def test_object_that_cannot_be_downloaded_now_is_not_left_out(
    prefix: Prefix, directory: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, folder: str
) -> None:
    """Unlike a damaged or a replaced object, it has the only copy of its contents."""
    prefix.update(Catalog({ONE: database("a")}))
    prefix.append("a", Entry([writes(1, 3)]))
    read = Objects.read

    def read_while_unmounted(objects: Objects, listed: Stored) -> bytes:
        if not listed.name.startswith(folder):
            return read(objects, listed)
        Path(directory).rename(tmp_path / "unmounted")
        try:
            return read(objects, listed)
        finally:
            (tmp_path / "unmounted").rename(directory)

    monkeypatch.setattr(Objects, "read", read_while_unmounted)
    with pytest.raises(Unavailable, match="not a directory"):
        survey(prefix, tmp_path)


def test_survey_lists_the_bucket_once_and_not_for_each_database(
    prefix: Prefix, tmp_path: Path
) -> None:
    """The listing has two pages."""
    keys = [f"aa-{number}-x" for number in range(400)]
    prefix.update(Catalog({key: database(key, key=key) for key in keys}))
    for key in keys:
        folder = Path(prefix.objects.url, CLUSTER, "db", key)
        folder.mkdir(parents=True)
        for segment in (link(key), *(Segment(key, 1, n, n + 1, "writes", n) for n in (1, 2))):
            (folder / f"{segment.name}~0").touch()
    prefix.objects.requests.clear()
    assert survey(prefix, tmp_path) == (dict.fromkeys(keys, "1.3"), [])
    assert prefix.objects.requests.total() < len(keys) / 50


@pytest.mark.parametrize("fault", ["unordered", "merged meanwhile"])
def test_survey_is_not_misled_by_a_listing_that_is_unordered_or_not_atomic(
    prefix: Prefix, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    prefix.update(Catalog({ONE: database("a"), TWO: database("b", key=TWO)}))
    put(prefix, tmp_path, link(), writes(1, 4), writes(4, 6), writes(6, 8), link(TWO))
    stream = Objects.stream
    middle = prefix.listing(ONE)[span(4, 6)][0]
    last = prefix.listing(ONE)[span(6, 8)][0]

    def faulty(objects: Objects, folder: str) -> Iterator[Stored]:
        listing = sorted(stream(objects, folder))
        if folder == "db" and fault == "unordered":
            listing.remove(last)
            listing.append(last)
        elif folder == "db":
            listing.remove(middle)
        return iter(listing)

    monkeypatch.setattr(Objects, "stream", faulty)
    assert survey(prefix, tmp_path) == ({"a": "1.8", "b": "1.1"}, [])


def test_survey_gives_the_time_of_the_newest_write_that_can_be_restored(
    prefix: Prefix, tmp_path: Path
) -> None:
    prefix.update(Catalog({ONE: database("a"), TWO: database("b", key=TWO)}))
    put(prefix, tmp_path, link(), writes(1, 4), writes(6, 8), link(TWO), writes(1, 2, TWO))
    assert backup.survey(prefix, tmp_path / "spool").newest == 4 / 1e9


def test_survey_does_not_count_a_damaged_segment_and_notices_its_deletion(
    prefix: Prefix, directory: str, tmp_path: Path
) -> None:
    prefix.update(Catalog({ONE: database("a")}))
    put(prefix, tmp_path, link(), writes(1, 4), writes(4, 8))
    copies = prefix.listing(ONE)[span(4, 8)]
    damage(directory, copies[0].name)
    with pytest.raises(BucketError, match="is damaged"):
        prefix.get(copies, None)
    ((_, origin),) = backup.survey(prefix, tmp_path / "spool").databases
    assert origin.position == Position(1, 4)
    prefix.objects.delete([copies[0].name])
    backup.survey(prefix, tmp_path / "spool")
    assert prefix.unreadable == {}


def checkpoint(index: int, own: str, parent: str = "", history: str = ONE) -> Segment:
    return Segment(history, 1, index, index, "checkpoint", index, id=own * 32, parent=parent * 32)


def span(after: int, through: int) -> Segment:
    return Segment(ONE, 1, after, through, "writes", through)


def test_another_member_uploads_only_missing_writes_although_its_segments_differ() -> None:
    theirs = Timeline(ONE, [link(), span(1, 5), span(5, 9), checkpoint(9, "a")])
    base, delta = checkpoint(7, "b"), checkpoint(12, "c", "b")
    same = [Segment(ONE, 1, 1, 1, "link", 2), span(1, 7), base, span(7, 9)]
    assert lacking(Timeline(ONE, same), theirs, [Position(1, 9)], checkpoints=True) == []
    ours, wanted = Timeline(ONE, [*same, span(9, 12), delta]), [Position(1, 12)]
    assert lacking(ours, theirs, wanted, checkpoints=False) == [span(9, 12)]
    assert lacking(ours, theirs, wanted, checkpoints=True) == [span(9, 12), base, delta]


def test_a_fork_is_uploaded_with_its_origin() -> None:
    origin = [checkpoint(4, "a", history=TWO), Segment(TWO, 1, 4, 6, "writes", 6)]
    forked = Segment(ONE, 1, 1, 1, "link", 7, origin=Origin(TWO, Position(1, 6)))
    new = lacking(Timeline(ONE, [*origin, forked]), Timeline(ONE, []), [], checkpoints=False)
    assert {*new} == {*origin, forked}


def test_H8_retention_deletes_only_segments_that_a_checkpoint_in_the_bucket_replaces(
    prefix: Prefix, tmp_path: Path
) -> None:
    """A checkpoint that only a member has must not count, because the bucket has to be enough for a
    restore after all members are lost."""
    put(prefix, tmp_path, link(), writes(1, 4), writes(4, 8))
    assert len(prefix.prune(ONE, 100, []).segments) == 3  # only the member has a checkpoint
    prefix.objects.put(f"db/{ONE}/{checkpoint(8, 'a').name}", [b"pages"])
    assert len(prefix.prune(ONE, 3, []).segments) == 4  # within the window
    assert prefix.prune(ONE, 100, [Position(1, 3)]).holds(Origin(ONE, Position(1, 3)))
    prefix.prune(ONE, 100, [])
    assert {segment.kind for segment in prefix.listing(ONE)} == {"link", "checkpoint"}


def test_H8_objects_are_not_deleted_in_favour_of_a_damaged_one(
    prefix: Prefix, directory: str, tmp_path: Path
) -> None:
    put(prefix, tmp_path, *(writes(n, n + 1) for n in range(1, 12)))
    put(prefix, tmp_path, writes(1, 12))
    listing = prefix.listing(ONE)
    damage(directory, listing[span(1, 12)][0].name)

    def compact() -> None:
        listing = prefix.listing(ONE)
        (merge,) = compaction.merges(Timeline(ONE, listing), {}, compaction.Window(0, 1000, []))
        rewriting.merge(prefix, ONE, listing, merge, tmp_path / "scratch", DiskReserve(tmp_path, 0))

    with pytest.raises(BucketError, match="is damaged"):
        compact()
    compact()
    assert len(prefix.listing(ONE)) == 5
    assert stored(prefix, tmp_path) == [*range(2, 13)]


def test_damaged_segment_file_is_not_uploaded(prefix: Prefix, tmp_path: Path) -> None:
    file = tmp_path / (segment := write_entries(tmp_path, *writes(1, 3))).name
    file.write_bytes(file.read_bytes()[:-1])
    with pytest.raises(Damaged):
        prefix.put(ONE, segment, file)
    assert prefix.listing(ONE) == {}


def test_writes_of_a_lost_majority_are_not_spliced_into_a_recovered_database(
    prefix: Prefix, tmp_path: Path
) -> None:
    prefix.update(Catalog({ONE: database("a")}))
    recovered = Generation(1001, Origin(ONE, Position(1, 4)), 4, LogEnd(1, 0, 4))
    begun = History(tmp_path / ONE).begin(recovered)
    assert begun is not None
    put(prefix, tmp_path, link(), writes(1, 4), begun)
    prefix.append("lost", Entry([writes(4, 9)]))
    prefix.append("new", Entry([writes(4, 6, generation=1001)]))
    assert survey(prefix, tmp_path) == ({"a": "1001.6"}, [])
    whole = Timeline(ONE, [*prefix.listing(ONE), *History(tmp_path / "spool" / ONE).segments()])
    steps = whole.plan(Origin(ONE, Position(1001, 6))).steps
    assert [(step.segment.generation, *step[1:]) for step in steps] == [(1, 1, 4), (1001, 4, 6)]


@pytest.mark.parametrize("compacted", [0, 1, 2])
def test_missing_journal_object_is_reported_unless_it_was_compacted(
    prefix: Prefix, tmp_path: Path, compacted: int
) -> None:
    prefix.update(Catalog(keys={KEY.digest: KEY}))
    for n, changes in enumerate((Catalog(), Catalog(keys={KEY.digest: REVOKED}), Catalog())):
        prefix.append(f"{n}a", Entry([], changes, [Serial("a", n + 1, n)]))
    objects = prefix.journal()
    prefix.compact(objects[:compacted])
    assert survey(prefix, tmp_path) == ({}, [])
    prefix.objects.delete([objects[1].name])
    losses = survey(prefix, tmp_path)[1]
    assert ["the journal lacks" in loss for loss in losses] == ([True] if compacted < 2 else [])


def test_restore_lists_all_missing_data_and_continues_only_if_partial_is_allowed(
    prefix: Prefix, directory: str, tmp_path: Path
) -> None:
    names = {
        ONE: database("gap"),
        TWO: database("restored", generation=2, key=TWO),
        "aa-3-x": database("no"),
    }
    prefix.update(Catalog(names, keys={KEY.digest: REVOKED}))
    put(prefix, tmp_path, link(), writes(1, 4), writes(6, 8), link(TWO), writes(1, 2, TWO))
    prefix.append("a", Entry([writes(4, 6)]))
    damage(directory, broken := prefix.journal()[0].name)
    with pytest.raises(BucketError) as error:
        restore(prefix, tmp_path)
    assert not [*(tmp_path / "data").iterdir()]
    report = "\n".join(restore(prefix, tmp_path, partial=True).report)
    assert "2 databases and 0 API keys" in report
    for text in (
        f"{broken} is damaged",
        "shop/gap had reached 1.8, but has a gap after 1.4",
        "shop/restored had reached 2.1",
        "shop/no has no complete history",
    ):
        assert text in str(error.value)
        assert text in report


def test_damaged_segment_stops_a_restore_and_the_failed_attempt_is_not_listed_as_a_backup(
    prefix: Prefix, directory: str, tmp_path: Path
) -> None:
    prefix.update(Catalog({ONE: database("a")}))
    put(prefix, tmp_path, link(), writes(1, 4), writes(4, 8))
    damage(directory, prefix.listing(ONE)[span(4, 8)][0].name)
    with pytest.raises(
        BucketError, match=r"is damaged.*had reached 1\.8, but has a gap after 1\.4"
    ):
        restore(prefix, tmp_path)
    assert backup.locate(directory, SECRET).cluster == CLUSTER
    assert backup.successors(prefix.objects) == []
    restore(prefix, tmp_path, partial=True)
    assert survey(Prefix(Objects(directory, "d" * 32, SECRET)), tmp_path) == ({"a": "2.4"}, [])
    assert backup.successors(prefix.objects) == ["d" * 32]


@pytest.mark.parametrize("has_bucket", [True, False])
def test_repeated_restore_keeps_nothing_of_an_attempt_with_other_options(
    prefix: Prefix, directory: str, tmp_path: Path, has_bucket: bool
) -> None:
    """The first attempt ends before its catalog. Its second database is dropped afterwards, and its
    first loses a segment, so that the next attempt has another head."""
    prefix.update(Catalog({ONE: database("a"), TWO: database("b", key=TWO)}))
    put(prefix, tmp_path, link(), writes(1, 4), writes(4, 6), writes(6, 8), link(TWO))
    new = Prefix(Objects(directory, "d" * 32, SECRET))
    successor = rebuild.Successor("peer", 3, new if has_bucket else None)
    request = rebuild.Request(prefix, partial=True)
    rebuild.prepare(tmp_path, request, lambda _profile: successor)
    new.objects.delete([listed.name for listed in new.objects.list("catalog")])
    prefix.update(Catalog(dropped={TWO: 1.0}))
    prefix.delete(prefix.listing(ONE), [span(4, 6)])
    (record,) = rebuild.prepare(tmp_path, request, lambda _profile: successor).founding.records
    assert record.generation.origin == Origin(ONE, Position(1, 4))
    if has_bucket:
        ((_, kept),) = new.histories()
    else:
        kept = History(Directories(tmp_path).histories / ONE).segments()
    assert sorted(str(segment.position) for segment in kept) == ["1.1", "1.4", "2.4"]


def test_restore_never_writes_into_an_existing_backup(prefix: Prefix, tmp_path: Path) -> None:
    """A data directory that has kept a cluster's secret leads to that cluster's prefix."""
    prefix.update(Catalog({ONE: database("a")}))
    put(prefix, tmp_path, link(), writes(1, 4))
    restore(prefix, tmp_path)
    files = sorted(Path(prefix.objects.url).rglob("*"))
    for cluster in (CLUSTER, "d" * 32):
        with pytest.raises(BucketError, match="use an empty data directory"):
            restore(prefix, tmp_path, cluster)
    assert sorted(Path(prefix.objects.url).rglob("*")) == files


def test_restore_to_a_time_names_each_database_that_has_no_state_at_that_time(
    prefix: Prefix, tmp_path: Path
) -> None:
    young, expired, dropped = "aa-2-x", "aa-3-x", "aa-4-x"
    names = {ONE: "a", young: "young", expired: "expired"}
    databases = {key: database(name, key=key) for key, name in names.items()}
    prefix.update(Catalog(databases, {dropped: 1.0}))
    # A link is made some time after the first write, so its time does not tell a database's age.
    put(prefix, tmp_path, Segment(ONE, 1, 1, 1, "link", 7), writes(1, 8))
    put(prefix, tmp_path, link(dropped), link(expired))
    put(prefix, tmp_path, Segment(young, 1, 1, 1, "link", 6))
    (file := tmp_path / "empty.sqlite").touch()
    pages = History(tmp_path / expired)
    stored = pages.store(file, Position(1, 9), 9)
    prefix.put(expired, stored, pages.file(stored))
    with pytest.raises(BucketError, match=f"{dropped} was dropped"):
        restore(prefix, tmp_path, at=5)
    prepared = restore(prefix, tmp_path, at=5, partial=True)
    (record,) = prepared.founding.records
    assert (record.generation.origin, record.generation.end.index) == (Origin(ONE, (1, 5)), 8)
    assert any(
        "created after that time, and left out: shop/young" in line for line in prepared.report
    )
    assert any("shop/expired" in line and "left out" in line for line in prepared.report)


def test_restore_to_a_time_misses_no_database_that_was_dropped_before_or_created_after_it(
    prefix: Prefix, tmp_path: Path
) -> None:
    prefix.update(Catalog(dropped={ONE: 0.0, TWO: 1.0}))
    put(prefix, tmp_path, link(), Segment(TWO, 1, 1, 1, "link", 6))
    assert not [line for line in restore(prefix, tmp_path, at=5).report if "dropped" in line]


def test_wrong_history_secret_can_neither_read_nor_write_the_bucket(
    prefix: Prefix, directory: str, tmp_path: Path
) -> None:
    prefix.update(Catalog())
    wrong = Prefix(Objects(directory, CLUSTER, Secret(b"b" * 32)))
    for call in (
        lambda: wrong.update(Catalog({ONE: database("a")})),
        lambda: survey(wrong, tmp_path),
    ):
        with pytest.raises(WrongSecret, match="another history secret"):
            call()
    assert not wrong.objects.requests.keys() & {"put", "delete"}


def test_init_from_a_bucket_with_several_clusters_requires_choosing_one(
    prefix: Prefix, directory: str
) -> None:
    with pytest.raises(BucketError, match="no cluster has a backup"):
        backup.locate(directory, SECRET)
    prefix.update(Catalog())
    only = backup.locate(directory, SECRET)
    Prefix(Objects(directory, "d" * 32, SECRET)).update(Catalog())
    with pytest.raises(BucketError, match=f"choose one .*{CLUSTER} .last changed 20.*{'d' * 32}"):
        backup.locate(directory, SECRET)
    assert backup.locate(f"{directory}/{CLUSTER}", SECRET) == only
    assert SECRET.key.hex() not in repr(only)
