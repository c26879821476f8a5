"""Whatever builds a file from history reserves its room first.

The simulated nodes keep no reserve, so a disk's free bytes here stand for those beyond it.
``tests/cluster/test_full_disks.py`` has real disks.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import trio

from runtime.common.machine.reserve import DiskReserve
from runtime.node.history import prebuilds
from runtime.node.rqlited import lifecycle
from tests.simulation.cluster import Machine, Response
from tests.simulation.life import Life, Options
from tests.simulation.story import Story

pytestmark = pytest.mark.slow

Scene = Callable[[Life], Awaitable[None]]
Run = Callable[[Scene], None]
SIZE = 2_000_000
"""About the size of the database t0, in bytes."""
COUNT = "SELECT count(*) AS n FROM ballast"


class Disks:
    """Gives the machines' directories a capacity, and notes the least free space that was seen."""

    def __init__(self) -> None:
        self.capacities: dict[Path, int] = {}
        self.reserves: dict[Path, DiskReserve] = {}
        self.least_free = SIZE

    def leave_free(self, machines: list[Machine], size: float) -> None:
        for machine in machines:
            path = machine.directories.data_dir
            self.capacities[path] = used(path) + int(size)

    def free(self, reserve: DiskReserve) -> int:
        self.reserves[reserve.path] = reserve
        if reserve.path not in self.capacities:
            return 1 << 40
        free = self.capacities[reserve.path] - used(reserve.path)
        self.least_free = min(self.least_free, free)
        return free

    def reserved(self) -> list[int]:
        return [size for reserve in self.reserves.values() for size in reserve.reserved.values()]


def used(directory: Path) -> int:
    files = [file.stat() for file in directory.rglob("*")]
    return sum({file.st_ino: 512 * file.st_blocks for file in files}.values())


@pytest.fixture
def disks(monkeypatch: pytest.MonkeyPatch) -> Disks:
    disks = Disks()
    monkeypatch.setattr(DiskReserve, "free", lambda reserve: disks.free(reserve))  # noqa: PLW0108
    return disks


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch, disks: Disks) -> Iterator[Run]:
    """Yield a function that runs a scene. The database t0 hibernates then, with 20 large rows."""

    async def prepare(life: Life) -> None:
        await life._insist(0, "POST database/exec", database="t0", sql="CREATE TABLE ballast (b)")
        await add_ballast(life, 20)
        await life.hibernate(0, 0)
        await trio.sleep(10)

    def run_scene(scene: Scene) -> None:
        monkeypatch.setattr(Life, "scene", scene, raising=False)
        story.play("scene")
        assert disks.reserved() == [], "a reservation was not released"

    with closing(Story(Options())) as story:
        story.play("begin")
        run_scene(prepare)
        yield run_scene


async def add_ballast(life: Life, rows: int) -> None:
    numbers = f"WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {rows})"
    sql = f"INSERT INTO ballast {numbers} SELECT printf('%.*c', {SIZE // 20}, 'x') FROM n"
    await life._insist(0, "POST database/exec", database="t0", sql=sql)


async def fork(life: Life, name: str) -> Response:
    return await life._request(0, "POST database/fork", database="t0", name=name)


async def count(machine: Machine, name: str, **options: str | bool) -> int | str:
    """Return the number of large rows, or the type of the problem."""
    fields = {"database": name, "sql": COUNT} | options
    response = await machine.request("POST", "database/query", fields, "")
    return response.problem or response.body["items"][0]["n"]


@pytest.mark.parametrize("is_large", [False, True])
def test_fork_that_does_not_fit_gets_storage_low_until_there_is_room(
    run: Run, disks: Disks, monkeypatch: pytest.MonkeyPatch, is_large: bool
) -> None:
    """The disks have room for the file, but not for rqlited's copy of it."""

    async def scene(life: Life) -> None:
        machines = [*life.cluster.machines]
        outsider = life.cluster.new_machine()
        life.cluster.machines.append(outsider)
        await outsider.start()
        await trio.sleep(20)
        disks.leave_free(machines, 1.5 * SIZE)
        forked = await fork(life, "t1")
        assert (forked.problem, forked.in_doubt) == ("storage-low" * is_large, is_large)
        for machine in (*machines, outsider):
            assert await count(machine, "t1") == "storage-low"
        assert disks.least_free == SIZE

        disks.leave_free(machines, 3 * SIZE)
        assert await count(outsider, "t1") == 20
        await trio.sleep(2)

    if is_large:
        monkeypatch.setattr(prebuilds, "LARGE", 1)
    run(scene)


def test_fork_needs_room_on_a_majority_of_its_members(run: Run, disks: Disks) -> None:
    async def scene(life: Life) -> None:
        first, second, third = life.cluster.machines
        disks.leave_free([second, third], SIZE)
        await fork(life, "t1")
        assert await count(first, "t1", wake=True) == "storage-low"
        await trio.sleep(2)
        disks.leave_free([second], 3 * SIZE)
        assert await count(third, "t1") == 20
        # A client does not wait for the next attempt of the member that has no room.
        for _ in range(3):
            await trio.sleep(7)
            with trio.fail_after(1):
                assert await count(third, "t1") == 20

    run(scene)


@pytest.mark.parametrize(("is_large", "copies"), [(False, 3.5), (True, 3.5), (True, 2.5)])
def test_forks_that_are_built_at_once_do_not_count_on_the_same_room(
    run: Run, disks: Disks, monkeypatch: pytest.MonkeyPatch, is_large: bool, copies: float
) -> None:
    """The second fork comes when the first has its file, but rqlited has not copied that yet."""
    prepare = lifecycle._prepare

    async def prepare_slowly(*arguments: Any) -> None:
        await trio.sleep(2)
        await prepare(*arguments)

    async def scene(life: Life) -> None:
        results: list[int | str] = []

        async def fork_and_read(name: str) -> None:
            await fork(life, name)
            results.append(await count(life.cluster.machines[0], name, wake=True))

        disks.leave_free(life.cluster.machines, copies * SIZE)
        async with trio.open_nursery() as nursery:
            for name in ("t1", "t2"):
                nursery.start_soon(fork_and_read, name)
                await trio.sleep(1)
        await trio.sleep(5)
        assert results == ["storage-low", 20]

    monkeypatch.setattr(lifecycle, "_prepare", prepare_slowly)
    if is_large:
        monkeypatch.setattr(prebuilds, "LARGE", 1)
    run(scene)


@pytest.mark.parametrize(("writes", "rows", "copies"), [(4, 20, 4), (1, 5, 2.4)])
@pytest.mark.long
def test_build_that_outgrows_its_estimate_ends_before_the_disk_is_full(
    run: Run, disks: Disks, writes: int, rows: int, copies: float
) -> None:
    """The new writes are in no checkpoint, and compress to almost nothing."""

    async def scene(life: Life) -> None:
        for _ in range(writes):
            await add_ballast(life, rows)
        await fork(life, "t1")
        await trio.sleep(2)
        disks.leave_free(life.cluster.machines, copies * SIZE)
        assert await count(life.cluster.machines[0], "t1") == "storage-low"
        await trio.sleep(2)
        assert disks.least_free >= 0

    run(scene)


def test_read_of_the_past_needs_room_but_a_restore_does_not_wait_for_it(
    run: Run, disks: Disks
) -> None:
    async def scene(life: Life) -> None:
        first = life.cluster.machines[0]
        await life._insist(0, "POST database/bookmark", database="t0", name="before")
        await add_ballast(life, 1)
        disks.leave_free(life.cluster.machines, SIZE / 2)
        assert await count(first, "t0", at="before") == "storage-low"
        await life._insist(0, "POST database/restore", database="t0", at="before")
        assert await count(first, "t0") == 20
        await trio.sleep(2)

    run(scene)
