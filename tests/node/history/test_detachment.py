"""An erasure reduces what a fork has of its source to a checkpoint, and the fork loses nothing."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest
import trio
from trio.testing import MockClock

from protocol.wire.records import Generation, Origin, Position
from runtime.common.machine.directories import Directories
from runtime.common.machine.reserve import DiskReserve
from runtime.common.operations.history import Erase
from runtime.node.history import segment as segments
from runtime.node.history.bucket import rewriting
from runtime.node.history.bucket.encryption import BucketError, Secret
from runtime.node.history.bucket.objects import Objects
from runtime.node.history.bucket.prefix import Prefix
from runtime.node.history.directory import DAMAGED, History
from runtime.node.history.errors import Damaged, Gap
from runtime.node.history.handlers.dropped import Dropped, Note
from runtime.node.history.handlers.erasure import FILE, Erasures
from runtime.node.history.segment import Segment
from tests.node.history.places import FORK, ID, PEERS, Cluster, Place, cluster, damage, upto
from tests.node.history.replicas import archive, checkpoint, in_this_thread, rows_at, rows_in

__all__ = ["cluster", "in_this_thread"]

GENERATION = Generation(origin=Origin(ID, Position(1, 5)), index=5)
DETACHED = [("checkpoint", 5)]


async def forked(place: Place, history: str = FORK, generation: Generation = GENERATION) -> History:
    await place.histories.fetch(history, generation, PEERS)
    fork = place.histories.history(history)
    fork.begin(generation)
    return fork


@pytest.fixture
async def fork(cluster: Cluster) -> History:
    """A fork on ``a``. It has an earlier checkpoint of its source, and earlier and later writes."""
    a = cluster.places["a"]
    archive(a.own, 1, 3, 8)
    checkpoint(a.own, 3)
    return await forked(a)


def inherited(listed: list[Segment]) -> list[tuple[str, int]]:
    return [(segment.kind, segment.through) for segment in listed if segment.history == ID]


def one(history: History, kind: str) -> Segment:
    return next(segment for segment in history.segments() if segment.kind == kind)


# On a disk.


async def test_fork_of_a_fork_keeps_nothing_of_the_first_source(
    cluster: Cluster, fork: History
) -> None:
    a = cluster.places["a"]
    start = Origin(FORK, GENERATION.start)
    second = await forked(a, "s1-3-cc", Generation(origin=start, index=5))
    await a.histories.detach_forks(ID)
    assert (inherited(fork.segments()), inherited(second.segments())) == (DETACHED, [])
    for history in (fork, second):
        await a.histories.materialize(history.id, GENERATION.start, cluster.directory / "built")
        assert rows_in(cluster.directory / "built") == upto(5)


async def test_incremental_checkpoint_at_the_origin_is_replaced_with_its_parent(
    cluster: Cluster,
) -> None:
    a = cluster.places["a"]
    archive(a.own, 1, 5)
    checkpoint(a.own, 4)
    checkpoint(a.own, 5)
    fork = await forked(a)
    assert inherited(fork.segments()) == [("checkpoint", 4), ("checkpoint", 5)]
    await a.histories.detach_forks(ID)
    assert (inherited(fork.segments()), rows_at(fork, 5)) == (DETACHED, upto(5))


async def test_writes_that_end_at_the_origin_are_replaced(cluster: Cluster) -> None:
    a = cluster.places["a"]
    archive(a.own, 1, 5)
    fork = await forked(a)
    await a.histories.detach_forks(ID)
    assert (inherited(fork.segments()), rows_at(fork, 5)) == (DETACHED, upto(5))


async def test_damaged_segment_of_the_source_is_deleted(cluster: Cluster, fork: History) -> None:
    histories = cluster.places["a"].histories
    damage(fork.file(one(fork, "writes")))
    with pytest.raises(Damaged):
        await histories.detach_forks(ID)
    await histories.detach_forks(ID)
    assert inherited(fork.segments()) == []
    assert not [*fork.path.glob(f"*{DAMAGED}")]


async def test_damaged_checkpoint_replaces_no_segment(cluster: Cluster, fork: History) -> None:
    """An earlier attempt has ended after it has stored the checkpoint."""
    histories = cluster.places["a"].histories
    stored = fork.store_origin(GENERATION.origin, DiskReserve(cluster.directory, 0), lambda: None)
    damage(fork.file(stored))
    with pytest.raises(Damaged):
        await histories.detach_forks(ID)
    await histories.detach_forks(ID)
    assert (inherited(fork.segments()), rows_at(fork, 5)) == (DETACHED, upto(5))


# In the bucket.


@pytest.fixture
def prefix(tmp_path: Path, fork: History) -> Prefix:
    """A bucket that has all segments of the fork."""
    (tmp_path / "bucket").mkdir()
    prefix = Prefix(Objects(str(tmp_path / "bucket"), "c" * 32, Secret(b"a" * 32)))
    for segment in fork.segments():
        prefix.put(FORK, segment, fork.file(segment))
    return prefix


def detach_in(prefix: Prefix, start: Position | None = GENERATION.start) -> None:
    directory = Path(prefix.objects.url).parent
    rewriting.detach(prefix, FORK, start, directory / "scratch", DiskReserve(directory, 0))


async def test_evicted_fork_is_detached_from_the_objects_alone(
    prefix: Prefix, fork: History
) -> None:
    fork.erase()
    assert prefix.forks(ID) == [FORK]
    detach_in(prefix)
    fork.create()
    for segment, copies in prefix.listing(FORK).items():
        prefix.get(copies, fork.file(segment))
        segments.verify(fork.file(segment), segment)
    assert (inherited(fork.segments()), rows_at(fork, 5)) == (DETACHED, upto(5))


async def test_unfinished_upload_is_deleted_only_if_its_fork_was_dropped(
    prefix: Prefix, fork: History
) -> None:
    prefix.delete(prefix.listing(FORK), [one(fork, "checkpoint")])
    with pytest.raises(Gap):
        detach_in(prefix)
    assert inherited([*prefix.listing(FORK)]) == [("writes", 8)]
    detach_in(prefix, start=None)
    assert inherited([*prefix.listing(FORK)]) == []


async def test_fork_waits_for_the_upload_of_its_current_generation(prefix: Prefix) -> None:
    with pytest.raises(Gap):
        detach_in(prefix, start=Position(2, 5))


async def test_damaged_object_replaces_no_segment(
    tmp_path: Path, prefix: Prefix, fork: History
) -> None:
    stored = fork.store_origin(GENERATION.origin, DiskReserve(tmp_path, 0), lambda: None)
    prefix.put(FORK, stored, fork.file(stored))
    (file,) = (tmp_path / "bucket").rglob(f"{stored.name}*")
    damage(file)
    for _ in range(2):
        with pytest.raises(BucketError):
            detach_in(prefix)
    assert prefix.listing(FORK, unreadable=True).keys() == {*fork.segments()}


# Among the nodes.


def erasures_after_a_drop(cluster: Cluster, noted_by: str) -> dict[str, Erasures]:
    """Drop the source, of which only the node ``noted_by`` has a note."""
    erasures: dict[str, Erasures] = {}
    for peer, place in cluster.places.items():
        state = place.engine.state
        state.syncing = False
        state.known = PEERS
        state.records.clear()
        state.replicas.clear()
        node: Any = SimpleNamespace(
            state=state,
            network=place,
            peer=peer,
            services=[],
            live=lambda: {*PEERS} - cluster.down,
            names=SimpleNamespace(shown=dict),
        )
        directories = Directories(cluster.directory / peer)
        directories.prepare()
        dropped = Dropped(node, directories, place.histories, cast("Any", None))
        if peer == noted_by:
            dropped.notes[ID] = Note("shop", "users", "shop_users", ID, time=1, size=0)
        erasures[peer] = Erasures(node, directories, place.histories, dropped, None)
    return erasures


async def is_erased(erasures: Erasures) -> bool:
    return (await erasures.order(Erase(app="shop", name="users"), cast("Any", None)))["done"]


async def answer_of(place: Place, cluster: Cluster) -> str:
    """Send a node the order that ``c`` has stored, and return its response."""
    stored = (cluster.directory / "c" / FILE).read_bytes()
    (order,) = msgspec.json.decode(stored).values()
    return msgspec.msgpack.decode(await place.handlers["erase"]("c", msgspec.json.encode(order)))


async def test_member_that_copies_a_fork_after_it_has_confirmed_is_detached(
    cluster: Cluster, fork: History
) -> None:
    erasures = erasures_after_a_drop(cluster, noted_by="a")
    a, _, c = cluster.places.values()
    erase_on_c = c.handlers["erase"]
    copy = c.histories.history(FORK)
    slow_download = History(cluster.directory / "download" / FORK)
    slow_download.adopt(fork, fork.segments())

    async def confirm_and_become_a_member(sender: str, order: bytes) -> bytes:
        response = await erase_on_c(sender, order)
        if not copy.segments():
            copy.adopt(slow_download, slow_download.segments())
        return response

    c.serve("erase", confirm_and_become_a_member)
    assert await is_erased(erasures[a.peer])
    assert (inherited(copy.segments()), rows_at(copy, 5)) == (DETACHED, upto(5))


async def test_fork_is_detached_from_a_source_that_only_a_returning_node_knows(
    cluster: Cluster, fork: History, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    erasures = erasures_after_a_drop(cluster, noted_by="b")
    cluster.down.add("b")
    assert not await is_erased(erasures["c"])
    cluster.down.clear()
    # The other nodes have confirmed the first order, but do not know of the source yet.
    assert "has found earlier databases" in await answer_of(cluster.places["b"], cluster)
    for service in erasures.values():
        nursery.start_soon(service.run)
    await trio.sleep(60)
    assert inherited(fork.segments()) == DETACHED
    assert [service.problems() for service in erasures.values()] == [[], [], []]
