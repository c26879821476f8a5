"""Each operation on a history runs once for each of its file operations, with that one failing.

It may raise an error. But if it returns, its result must be right and durable, since its caller
goes on to serve the file, or to delete the other copy. In both cases, no history loses a write."""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager, suppress

import pytest

from protocol.wire.records import Generation, LogEnd, Origin, Position
from runtime.common.machine.directories import Directories
from runtime.node.history import segment as segments
from runtime.node.history.bucket.copying import Copier
from runtime.node.history.bucket.encryption import Secret
from runtime.node.history.bucket.objects import Objects
from runtime.node.history.bucket.prefix import Entry, Prefix, Range
from runtime.node.history.bucket.source import BucketSource
from runtime.node.history.bucket.witness import Witness
from runtime.node.history.compaction import GROWTH
from runtime.node.history.directory import History
from runtime.node.history.errors import Unavailable
from runtime.node.history.service import INCOMPLETE
from tests.node.history.disk import Disk, at_each_call
from tests.node.history.places import FORK, ID, START, Cluster, cluster, upto
from tests.node.history.replicas import (
    archive,
    checkpoint,
    in_this_thread,
    rows_at,
    rows_in,
    state,
    stopped_replica,
    writes,
)

__all__ = ["cluster", "in_this_thread"]

SEGMENT = r"\.(writes|checkpoint)$"


class Failed(Exception):
    """The operation has reported the fault."""


def restorable(history: History) -> set[int]:
    timeline = history.timeline()
    return {index for index in upto(9) if timeline.holds(Origin(ID, Position(1, index)))}


@contextmanager
def faulty(cluster: Cluster, disk: Disk, expiring: range = range(0)) -> Generator[None]:
    """Run the operation under test. It must not report the fault as a ``Gap`` or as damage, because
    those make callers reset a cursor or discard a segment."""
    histories = [place.own for place in cluster.places.values()]
    before = [restorable(history) for history in histories]
    try:
        with disk.watching():
            yield
    except (OSError, Unavailable) as error:
        if not disk.struck:
            raise
        raise Failed from error
    finally:
        assert not disk.torn, disk.struck
        for history, positions in zip(histories, before, strict=True):
            assert restorable(history) >= positions - {*expiring}, disk.struck
            for segment in history.segments():
                segments.verify(history.file(segment), segment)


def bucket(cluster: Cluster) -> Prefix:
    (cluster.directory / "bucket").mkdir()
    return Prefix(Objects(str(cluster.directory / "bucket"), "c" * 32, Secret(b"a" * 32)))


async def build(cluster: Cluster, disk: Disk, builder: str = "a") -> None:
    a = cluster.places["a"]
    archive(a.own, 4, 6, 8)
    checkpoint(a.own, 3)
    checkpoint(a.own, 4)
    file = cluster.directory / "built"
    with faulty(cluster, disk):
        await cluster.places[builder].histories.materialize(ID, Position(1, 7), file)
    assert rows_in(file) == upto(7)


async def build_on_another_node(cluster: Cluster, disk: Disk) -> None:
    await build(cluster, disk, "c")


async def fork(cluster: Cluster, disk: Disk, member: str = "a") -> None:
    archive(cluster.places["a"].own, 1, 4, 8)
    histories = cluster.places[member].histories
    with faulty(cluster, disk):
        await histories.fetch(FORK, Generation(origin=Origin(ID, Position(1, 7))), ("a",))
    assert not {path for path in disk.at_risk if FORK in path}
    assert rows_at(histories.history(FORK), 7) == upto(7)


async def fork_on_another_node(cluster: Cluster, disk: Disk) -> None:
    await fork(cluster, disk, "c")


async def fork_without_hard_links(cluster: Cluster, disk: Disk) -> None:
    def link(*_: object) -> None:
        raise OSError(errno.EMLINK, "Too many links")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "link", link)
        await fork(cluster, disk)


async def stage_an_import(cluster: Cluster, disk: Disk) -> None:
    histories = cluster.places["a"].histories
    file = cluster.directory / "import"
    file.write_bytes(state(5).file)
    with faulty(cluster, disk):
        origin = await histories.stage(file)
    assert not disk.at_risk
    await histories.materialize(origin.history, origin.position, file)
    assert rows_in(file) == upto(5)


async def archive_a_log(cluster: Cluster, disk: Disk) -> None:
    a = cluster.places["a"]
    stopped_replica(cluster.directory / "a", snapshot=3, log=upto(6))
    with faulty(cluster, disk):
        await a.histories.archiver.archive("shop_users", ID, 1, 5, checkpoint=False)
    assert not disk.at_risk
    assert restorable(a.own) == {*upto(5)}
    assert rows_at(a.own, 5) == upto(5)


async def keep_the_end_of_a_log(cluster: Cluster, disk: Disk, snapshot: int = 1) -> None:
    a = cluster.places["a"]
    stopped_replica(cluster.directory / "a", snapshot, log=range(snapshot + 1, 7))
    with faulty(cluster, disk):
        assert await a.histories.archiver.log_end("shop_users", ID, 1) == LogEnd(1, 1, 6)
    assert not disk.at_risk
    assert rows_at(a.own, 6, term=1) == upto(6)


async def keep_the_end_of_a_log_after_a_gap(cluster: Cluster, disk: Disk) -> None:
    """History lacks the first writes, so only a checkpoint can lead to the last ones."""
    archive(cluster.places["a"].own, 3, 5)
    await keep_the_end_of_a_log(cluster, disk, snapshot=4)


async def merge(cluster: Cluster, disk: Disk) -> None:
    a = cluster.places["a"]
    archive(a.own, 1, 2, 3, 4, 5, 6, 7, 8)
    a.histories.archiver.growth.forget(ID)
    a.histories.archiver.growth.listed(ID, GROWTH)
    with faulty(cluster, disk):
        await a.histories.retention.compact()
    assert rows_at(a.own, 5) == upto(5)
    assert disk.struck or not disk.unsynced_at_removal(SEGMENT)


async def expire(cluster: Cluster, disk: Disk) -> None:
    """All writes are older than the retention, so a new checkpoint has to replace them."""
    a = cluster.places["a"]
    archive(a.own, 1, 3, 5, time=START)
    with faulty(cluster, disk, expiring=range(5)):
        await a.histories.retention.sweep()
    assert rows_at(a.own, 5) == upto(5)
    assert disk.struck or not disk.unsynced_at_removal(SEGMENT)


async def fill_a_gap(cluster: Cluster, disk: Disk) -> None:
    a, b, _ = cluster.places.values()
    archive(a.own, 1, 3)
    archive(a.own, 5, 6)
    archive(b.own, 1, 4, 6)
    a.own.path.joinpath(INCOMPLETE).touch()
    with faulty(cluster, disk):
        await a.histories.fill(ID)
    assert not disk.unsynced_at_removal(INCOMPLETE)
    assert rows_at(a.own, 6) == upto(6)


async def erase(cluster: Cluster, disk: Disk) -> None:
    a = cluster.places["a"]
    archive(a.own, 1, 3)
    with faulty(cluster, disk, expiring=range(4)):
        await a.histories.delete(ID)
    assert not a.own.path.exists()
    assert not disk.unsynced


async def detach(cluster: Cluster, disk: Disk) -> None:
    a = cluster.places["a"]
    archive(a.own, 1, 4, 8)
    await a.histories.fetch(FORK, Generation(origin=Origin(ID, Position(1, 7))))
    await a.histories.delete(ID)
    history = a.histories.history(FORK)
    try:
        with faulty(cluster, disk):
            await a.histories.detach_forks(ID)
    finally:
        assert rows_at(history, 7) == upto(7)
    assert {segment.kind for segment in history.segments()} == {"pin", "checkpoint"}
    assert not disk.unsynced
    assert disk.struck or not disk.unsynced_at_removal(SEGMENT)


async def back_up(cluster: Cluster, disk: Disk) -> None:
    """The bucket gets a segment, and makes another of its journal. A node then builds from both."""
    history = History(cluster.directory / ID)
    archive(history, 1, 3)
    prefix = bucket(cluster)
    prefix.append("a", Entry([Range(ID, 1, 3, 5, writes(3, 5))]))
    with faulty(cluster, disk):
        for segment in history.segments():
            prefix.put(ID, segment, history.file(segment))
        prefix.compact(prefix.journal())
    assert not disk.at_risk
    assert not prefix.journal()
    histories = cluster.places["c"].histories
    histories.sources[:] = [BucketSource(prefix)]
    await histories.materialize(ID, Position(1, 5), cluster.directory / "built")
    assert rows_in(cluster.directory / "built") == upto(5)


async def restore_from_a_backup(cluster: Cluster, disk: Disk) -> None:
    """The new cluster has no bucket, so its node gets the only copy that it will ever read."""
    history = History(cluster.directory / ID)
    archive(history, 1, 3, 5)
    prefix = bucket(cluster)
    for segment in history.segments():
        prefix.put(ID, segment, history.file(segment))
    own = cluster.places["a"].own
    copier = Copier(prefix, cluster.directory / "spool", own.path.parent, target=None, at=None)
    newest = Origin(ID, Position(1, 5))
    with faulty(cluster, disk):
        copied = copier.copy(cluster.publish(), newest)
    assert (copied.generation.origin, copied.losses) == (newest, [])
    assert not disk.at_risk
    assert rows_at(own, 5) == upto(5)


async def count_uploads(cluster: Cluster, disk: Disk) -> None:
    """A count that goes back would make the next start report a rollback of the disk."""
    witness = Witness(cluster.directory, "store")
    with faulty(cluster, disk):
        assert [witness.advance(), witness.advance()] == [1, 2]
    assert not disk.at_risk


@pytest.mark.slow
@pytest.mark.parametrize(
    "operation",
    [
        build,
        build_on_another_node,
        fork,
        fork_on_another_node,
        fork_without_hard_links,
        stage_an_import,
        archive_a_log,
        keep_the_end_of_a_log,
        keep_the_end_of_a_log_after_a_gap,
        merge,
        expire,
        fill_a_gap,
        erase,
        detach,
        back_up,
        restore_from_a_backup,
        count_uploads,
    ],
)
async def test_operation_is_right_and_durable_or_fails_whichever_call_fails(
    cluster: Cluster,
    operation: Callable[[Cluster, Disk], Awaitable[None]],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(os, "fsync", lambda _: None)  # The set-up need not wait for the disk.
    for disk in at_each_call(cluster.directory):
        shutil.rmtree(cluster.directory)
        for peer in cluster.places:
            Directories(cluster.directory / peer).prepare()
        with suppress(Failed):
            await operation(cluster, disk)
