"""A history has a bounded number of files, and loses no position for that (H9).

Weeks of use are planned over names alone. The other tests merge real files, in one process."""

from __future__ import annotations

import random

import pytest
from attrs import evolve

from protocol.wire.records import Origin, Position
from runtime.node.history import compaction
from runtime.node.history.compaction import GROWTH, Growth, Window
from runtime.node.history.directory import CHAIN
from runtime.node.history.errors import Gap
from runtime.node.history.segment import Segment, write_entries
from runtime.node.history.timeline import Timeline
from tests.node.history.names import at, checkpoint, link, writes
from tests.node.history.places import HOUR, ID, START, Cluster, Place, cluster, damage, upto, write

__all__ = ["cluster"]

MINUTE = HOUR // 60
WEEK = 7 * 24 * HOUR


def compacted(files: set[Segment], window: Window, entry_bytes: int = 300) -> set[Segment]:
    """Return the names that an expiry and a compaction leave."""
    files = files - {*Timeline("h", files).needless(window.cutoff, window.bookmarks)}
    while True:
        timeline = Timeline("h", files)
        sizes = {file: entry_bytes * (file.through - file.after) for file in files}
        if not (merges := compaction.merges(timeline, sizes, window)):
            return files - {*compaction.surplus_checkpoints(timeline, window)}
        for merge in merges:
            time = max(source.time for source in merge.sources)
            files.add(evolve(merge.sources[0], through=merge.sources[-1].through, time=time))
            files -= {*merge.replaced}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("minutes", "entries", "bases"),
    [(2, 4, 0), (2, 4, 1), (2, 4, 0.05), (40, 4, 0), (5, 30_000, 0.01)],
)
@pytest.mark.long
def test_H9_three_weeks_of_checkpoints_leave_at_most_200_files(
    minutes: int, entries: int, bases: float
) -> None:
    """Every few ``minutes`` there are ``entries`` and a checkpoint, as after a wake with a write.
    ``bases`` is the share of the checkpoints in which most pages have changed."""
    chance, growth = random.Random(1), Growth()
    files, chain, bookmarks = {link(1, 1)}, list[Segment](), [Position(1, 100 * entries)]
    interval = minutes * MINUTE
    for number in range(1, 3 * WEEK // interval):
        now, index = number * interval, number * entries + 1
        if chance.random() < bases or (chain and chain[0].time <= now - WEEK):
            chain = []
        chain = chain[:1] if len(chain) > CHAIN else chain
        chain.append(checkpoint(index, number, int(chain[-1].id, 16) if chain else 0, now))
        # The ranges overlap, as those of several members do in a bucket.
        files |= {writes(max(1, index - entries - chance.randrange(3)), index, now), chain[-1]}
        assert len(files) <= 200
        growth.listed("h", len(files))
        if growth.due():
            files = compacted(files, Window(now - WEEK, WEEK, bookmarks))
            growth.compacted("h", len(files))
            timeline = Timeline("h", files)
            first = max(0, number - WEEK // interval) * entries + 1
            assert timeline.holds(at(first))
            assert timeline.covers(1, first, index)
            assert timeline.plan(at(index)).chain == tuple(chain)
    bookmarked = Timeline("h", files).plan(Origin("h", bookmarks[0])).segments
    assert not [file.name for file in files - {link(1, 1), *bookmarked} if file.time < WEEK // 2]
    assert max(file.through for file in bookmarked) <= 101 * entries + 1


def damaged_histories_keep_their_positions() -> None:
    """Histories with gaps and overlaps are compacted, while another node applies the retention to
    an earlier listing, with a clock that is ahead."""
    for seed in range(40):
        chance, files = random.Random(seed), {link(1, 1)}
        for index in range(3, 160, 2):
            if chance.random() < 0.95:
                files.add(writes(index - 2, index, index))
            if chance.random() < 0.3:
                files.add(checkpoint(index - 1, index, time=index - 1))
        before, window = Timeline("h", files), Window(chance.randrange(100), 640, [])
        later = window.cutoff + chance.choice([0, 30])
        files = compacted(files, window) - {*before.needless(later, [])}
        after = Timeline("h", compacted(files, window))
        for index in range(later + 1, 160):
            assert after.holds(at(index)) == before.holds(at(index)), (seed, index)


@pytest.mark.slow
def test_H9_compaction_neither_loses_a_position_nor_hides_a_gap() -> None:
    damaged_histories_keep_their_positions()


@pytest.mark.parametrize(
    ("owner", "rule", "without"),
    [
        (compaction, "_separate", lambda *_: False),
        (compaction, "_irreplaceable", lambda timeline, _: timeline.checkpoints()[:1]),
        (compaction, "_EXPIRES_SOON_NS", 0),
        (Timeline, "_checkpoints_within", lambda *_: []),
    ],
)
def test_compaction_is_wrong_without_each_of_its_rules(
    monkeypatch: pytest.MonkeyPatch, owner: object, rule: str, without: object
) -> None:
    monkeypatch.setattr(owner, rule, without)
    with pytest.raises(AssertionError):
        damaged_histories_keep_their_positions()


# Real files.

RECENT = START + 90 * HOUR
LAST = GROWTH + 10


def one_file_for_each_write(place: Place) -> list[Segment]:
    """Make the history that a follower of the feed has left in 0.3.0."""
    place.archive()
    made = [
        write_entries(place.own.path, ID, 1, n - 1, n, [write(n)._replace(time=RECENT + n)])
        for n in range(2, LAST + 1)
    ]
    assert len(place.own.segments()) >= LAST
    return made


@pytest.mark.parametrize("reader", ["rows", "entries", "time", "feed"])
async def test_read_is_complete_although_a_compaction_replaces_the_files_that_it_has_listed(
    cluster: Cluster, reader: str
) -> None:
    a, _, c = cluster.places.values()
    one_file_for_each_write(a)
    respond = a.handlers["history read"]

    async def compact_first(sender: str, payload: bytes) -> bytes:
        await a.histories.retention.compact()
        return await respond(sender, payload)

    a.handlers["history read"] = compact_first
    if reader == "rows":
        assert await c.rows(20) == upto(20)
    elif reader == "entries":
        page = await c.histories.entries(ID)
        assert [entry.position.index for entry in reversed(page.entries)] == upto(LAST)
        assert not page.gaps
    elif reader == "time":
        assert await c.histories.resolve(ID, time=RECENT + 20) == Position(1, 20)
    else:
        found, end = await c.histories.writes_after(ID, Position(1, 1), present=Position(1, LAST))
        assert [write.index for write in found] == upto(end.index) != []
    assert len(a.own.segments()) < 10


@pytest.mark.slow
async def test_damaged_segment_is_not_merged_and_another_member_replaces_it(
    cluster: Cluster,
) -> None:
    a, b, _ = cluster.places.values()
    damage(a.own.file(one_file_for_each_write(a)[10]))
    await a.histories.retention.compact()
    assert len(a.own.segments()) < 10
    with pytest.raises(Gap):
        await a.rows(20)
    one_file_for_each_write(b)
    await a.histories.fill(ID)
    cluster.down.add("b")
    assert await a.rows(LAST) == upto(LAST)
