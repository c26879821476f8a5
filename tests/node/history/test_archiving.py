"""History takes from a replica only what is committed and complete, although rqlited changes the
log and the snapshot meanwhile. A snapshot is also checked against history after a power cut."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from contextlib import nullcontext, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from protocol.effects import RemoveReplica
from protocol.state.replica import Replica
from protocol.wire.records import Position
from runtime.common.machine.directories import Directories
from runtime.common.machine.reserve import DiskReserve, Reservation
from runtime.common.pages import boltdb
from runtime.common.pages.layout import PAGE, STATE_ROOT
from runtime.common.pages.log_check import LacksWrites, snapshot_anchor
from runtime.node.history.comparison import compare
from runtime.node.history.directory import History
from runtime.node.history.errors import Gap, HistoryError
from runtime.node.history.handlers.dropped import Dropped
from runtime.node.history.remnants import Remnants
from runtime.node.rqlited.verification import Diverged, mark_verified
from tests.node.history.disk import Disk, at_each_call
from tests.node.history.places import ID, Cluster, any_room, cluster, damage, upto
from tests.node.history.replicas import (
    archive,
    checkpoint,
    entry,
    in_this_thread,
    next_state,
    rows_at,
    state,
    stopped_replica,
    store_log,
    store_snapshot,
)
from tests.node.services.local_node import lone_node

__all__ = ["cluster", "in_this_thread"]

STRONG_READ = b"\x08\x01"


@pytest.fixture
def history(tmp_path: Path) -> History:
    archive(history := History(tmp_path / ID), 1, 2)
    return history


@pytest.mark.parametrize("log", [[2, 3, 4], [4, 5], []], ids=["end", "beginning", "all"])
def test_log_that_lacks_entries_is_not_archived_as_if_they_had_no_writes(
    tmp_path: Path, history: History, log: list[int]
) -> None:
    before = history.segments()
    with pytest.raises(Gap):
        history.archive(stopped_replica(tmp_path, snapshot=2, log=log), 1, 5)
    assert history.segments() == before


@pytest.mark.parametrize("cause", ["truncated", "compacted", "replaced by the leader"])
def test_snapshot_takes_the_place_of_the_entries_that_the_log_no_longer_has(
    tmp_path: Path, history: History, cause: str
) -> None:
    files = stopped_replica(tmp_path, snapshot=3, log=[3, 4, 5])
    if cause == "truncated":
        store_snapshot(files, 4)
        store_log(files, map(entry, [4, 5]))
    elif cause == "compacted":
        files.raft_log.write_bytes(boltdb.compacted(files.raft_log, 1, 3))
    else:
        uncommitted = next_state(state(2).file, 99).command
        store_log(files, [entry(3, command=uncommitted), entry(4, term=2), entry(5, term=2)])
        store_snapshot(files, 3, term=2)
    history.archive(files, 1, 5)
    assert not history.timeline().covers(1, 2, 3)
    assert rows_at(history, 5) == upto(5)


def test_entries_without_writes_leave_no_gap_and_count_only_once_they_are_committed(
    tmp_path: Path, history: History
) -> None:
    """Another leader may still put a write at the last index, so that one must not be skipped."""
    files = stopped_replica(tmp_path, snapshot=2, log=[])
    store_log(files, [entry(index, command=STRONG_READ) for index in (3, 4, 5)])
    history.archive(files, 1, 3)
    history.archive(files, 1, 4)
    history.keep_tail(files, 1)
    assert [segment.kind for segment in history.segments()] == ["link", "writes", "idle", "tail"]
    store_log(files, [entry(5, term=2, command=state(3).command)])
    history.archive(files, 1, 5)
    assert rows_at(history, 4) == [2]
    assert rows_at(history, 5) == [2, 3]


def test_writes_are_not_read_across_a_gap(history: History) -> None:
    archive(history, 3, 5)
    with pytest.raises(Gap):
        list(history.between(1, 1, 5))


def test_damaged_log_does_not_end_at_its_snapshot(tmp_path: Path, history: History) -> None:
    """The next generation would begin without the writes after the snapshot."""
    files = stopped_replica(tmp_path, snapshot=2, log=upto(4))
    files.raft_log.write_bytes(bytes(files.raft_log_bytes))
    with pytest.raises(HistoryError, match="cannot be read"):
        history.keep_tail(files, 1)


@pytest.mark.slow
def test_end_of_a_log_has_the_writes_of_its_term_whenever_a_leader_replaces_them(
    tmp_path: Path, history: History
) -> None:
    files = stopped_replica(tmp_path, snapshot=2, log=[])
    replaced = [entry(2), entry(3, term=2, command=next_state(state(2).file, 99).command)]
    for disk in at_each_call(files.rqlite, lambda: store_log(files, replaced)):
        history.erase()
        archive(history, 1, 2)
        store_log(files, map(entry, upto(3)))
        with disk.watching(), suppress(Gap):
            end = history.keep_tail(files, 1)
            assert rows_at(history, 3, end.term) == {1: [2, 3], 2: [2, 99]}[end.term], disk.struck


@pytest.mark.slow
def test_checkpoint_has_the_rows_of_its_position_whenever_the_snapshot_changes(
    tmp_path: Path, history: History
) -> None:
    files = stopped_replica(tmp_path, snapshot=3, log=[])
    for disk in at_each_call(files.rqlite, lambda: store_snapshot(files, 4)):
        history.erase()
        archive(history, 1, 4)
        shutil.rmtree(files.rqlite)
        store_snapshot(files, 3)
        with disk.watching(), suppress(FileNotFoundError):
            history.checkpoint(files, 1)
        assert history.timeline().checkpoints() or disk.struck
        assert not files.suspect.exists()
        for index in (3, 4):
            assert rows_at(history, index) == upto(index), disk.struck


@pytest.mark.parametrize("evidence", ["unsynced", "rqlite/rsnapshots/1-4-0.db-wal"])
def test_snapshot_that_may_still_have_old_pages_does_not_become_a_checkpoint(
    tmp_path: Path, history: History, evidence: str
) -> None:
    """rqlited publishes the new index before it changes the pages, whose checksums are all right."""
    files = stopped_replica(tmp_path, snapshot=3, log=[])
    store_snapshot(files, 4, state(3).file)
    files.path.joinpath(evidence).write_bytes(b"pages")
    assert history.checkpoint(files, 1) is None


def test_checkpoint_does_not_build_on_a_damaged_one(history: History) -> None:
    damage(history.file(checkpoint(history, 3)))
    checkpoint(history, 4)
    assert rows_at(history, 4) == upto(4)


def snapshot_with(contents: str) -> bytes:
    """Return what a snapshot with the index 5 may contain after a power cut."""
    head = STATE_ROOT * PAGE
    return {
        "intact": state(5).file,
        "old": state(3).file,
        "torn": state(5).file[:head] + state(3).file[head:],
        "other writes": next_state(state(3).file, 99).file,
    }[contents]


@pytest.mark.parametrize(
    ("contents", "later_write_on", "verdict"),
    [
        ("intact", None, None),
        ("intact", 5, None),
        ("old", None, LacksWrites),
        ("old", 5, LacksWrites),
        ("old", 3, Diverged),
        ("torn", None, LacksWrites),
        ("other writes", None, Diverged),
    ],
)
def test_snapshot_that_lacks_writes_is_replaced_only_if_that_loses_no_others(
    tmp_path: Path,
    history: History,
    contents: str,
    later_write_on: int | None,
    verdict: type[Exception] | None,
) -> None:
    """``later_write_on`` is the state on which the write in the log was made. If that is the old
    one, the replica has acknowledged it, and history's state would reject it."""
    archive(history, 2, 5)
    files = stopped_replica(tmp_path, snapshot=4, log=[])
    store_snapshot(files, 5, snapshot_with(contents))
    if later_write_on:
        store_log(files, [entry(6, command=next_state(state(later_write_on).file, 6).command)])
    with pytest.raises(verdict) if verdict else nullcontext():
        compare(history, files, 1, any_room(tmp_path), lambda: None)


def test_gap_in_old_history_does_not_prevent_the_comparison(
    tmp_path: Path, history: History
) -> None:
    """After a ``Gap``, the node would accept the snapshot unchecked."""
    checkpoint(history, 3)
    archive(history, 3, 5)
    files = stopped_replica(tmp_path, snapshot=4, log=[])
    store_snapshot(files, 5, snapshot_with("old"))
    with pytest.raises(LacksWrites):
        compare(history, files, 1, any_room(tmp_path), lambda: None)


@pytest.mark.parametrize("was_verified_earlier", [False, True])
def test_checkpoint_of_a_snapshot_that_lacks_writes_does_not_vouch_for_it(
    tmp_path: Path, history: History, was_verified_earlier: bool
) -> None:
    """History would rebuild the same wrong contents, so it cannot replace the snapshot either."""
    archive(history, 2, 5)
    files = stopped_replica(tmp_path, snapshot=4, log=[])
    if was_verified_earlier:
        mark_verified(files, snapshot_anchor(files))
    history.store(store_snapshot(files, 5, snapshot_with("old")), Position(1, 5), 1)
    with pytest.raises(Diverged, match=r"at 1\.5"):
        compare(history, files, 1, any_room(tmp_path), lambda: None)


@pytest.mark.parametrize(("contents", "is_accepted"), [("intact", True), ("old", False)])
def test_comparison_without_room_for_a_copy_accepts_only_a_snapshot_with_the_last_write(
    tmp_path: Path, history: History, contents: str, is_accepted: bool
) -> None:
    archive(history, 2, 5)
    files = stopped_replica(tmp_path, snapshot=4, log=[])
    store_snapshot(files, 5, snapshot_with(contents))
    no_room = Reservation(DiskReserve(tmp_path, 1 << 60), "background")
    with nullcontext() if is_accepted else pytest.raises(OSError, match="make room"):
        compare(history, files, 1, no_room, lambda: None)


@pytest.mark.slow
async def test_torn_snapshot_is_not_accepted_whichever_call_of_the_comparison_fails(
    cluster: Cluster,
) -> None:
    a = cluster.places["a"]
    archive(a.own, 1, 5)
    files = stopped_replica(cluster.directory / "a", snapshot=4, log=[])
    store_snapshot(files, 5, snapshot_with("torn"))
    for disk in at_each_call(cluster.directory):
        with disk.watching(), pytest.raises((OSError, LacksWrites)) as raised:
            await a.histories.archiver.compare(files)
        assert disk.struck or raised.type is LacksWrites


async def test_history_is_durable_before_a_snapshot_may_truncate_the_log(cluster: Cluster) -> None:
    """An idle segment is not synced when it is created, and only the log could replace it."""
    a = cluster.places["a"]
    archive(a.own, 1, 4)
    files = stopped_replica(cluster.directory / "a", snapshot=4, log=[])
    store_log(files, [entry(5, command=STRONG_READ)])
    with (disk := Disk(cluster.directory)).watching():
        a.own.archive(files, 1, 5)
        await a.histories.archiver.before_snapshot(SimpleNamespace(files=files, quiet=True), 0)
    assert not disk.at_risk


async def test_note_of_a_prepared_drop_is_durable_before_the_record_is_erased(
    cluster: Cluster,
) -> None:
    """An undrop needs the notes of a majority."""
    a = cluster.places["a"]
    archive(a.own, 1, 4)
    directories = Directories(cluster.directory / "a")
    removal = RemoveReplica("shop_users", ID, cluster.publish(), "complete", prepared=True)
    dropped = Dropped(lone_node(cluster.directory), directories, a.histories, None)
    with (disk := Disk(cluster.directory)).watching():
        await dropped.store_notes([SimpleNamespace(actions=[removal])])
    assert not disk.at_risk
    assert Dropped(lone_node(cluster.directory), directories, a.histories, None).notes[ID].complete


async def test_history_is_durable_before_a_hibernating_log_is_compacted(
    cluster: Cluster, autojump_clock: object
) -> None:
    a = cluster.places["a"]
    archive(a.own, 1, 4)
    files = stopped_replica(cluster.directory / "a", snapshot=5, log=[])
    store_snapshot(files, 6, state(4).file)
    store_log(files, [entry(4), *(entry(index, command=STRONG_READ) for index in (5, 6))])
    os.utime(files.marker, (1, 1))  # The log has not been compacted since then.

    async def while_stopped(_incarnation: str, work: Callable[[], None]) -> bool:
        work()
        scope.cancel()
        return True

    replicas = {ID: Replica(cluster.publish(), "hibernating", epochs=None)}
    node_state = SimpleNamespace(syncing=False, replicas=replicas)
    remnants = Remnants(
        SimpleNamespace(state=node_state, coordinates=lambda _: False),
        Directories(cluster.directory / "a"),
        SimpleNamespace(run_of=lambda _: None, while_stopped=while_stopped),
        a.histories.archiver,
        submit=None,
        keep_s=3600,
        key_ttl_s=3600,
    )
    with (disk := Disk(cluster.directory)).watching(), trio.move_on_after(3600) as scope:
        a.own.archive(files, 1, 6)
        await remnants.run()
    assert not disk.unsynced_at_removal("raft.db")
