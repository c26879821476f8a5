"""A large database serves when its fork, restore or undrop succeeds, and a rollout does not leave
it behind.

Unless a test says otherwise, every database counts as large here. ``tests/node/history/test_large.py``
has imports, and a database that really is large.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from protocol.wire.records import Origin, Position
from runtime.common.machine.reserve import DiskReserve
from runtime.common.operations.declaration import OPERATOR
from runtime.common.tasks import migrations as tasks
from runtime.node.history import prebuilds
from runtime.node.history.handlers.serving import Serving
from runtime.node.history.prebuilds import Prebuilds
from runtime.node.history.service import Histories
from runtime.node.migrations.rollouts import Rollouts
from runtime.node.network.rpc import PeerRejected
from runtime.node.services.service import Request
from tests.simulation import cluster
from tests.simulation.cluster import MACHINE, Machine
from tests.simulation.life import Life, Options
from tests.simulation.rqlited import Rqlited
from tests.simulation.story import Story

pytestmark = pytest.mark.slow

Scene = Callable[[Life], Awaitable[None]]
Run = Callable[[Scene], None]
REQUESTS = {
    "fork": ("POST database/fork", {"database": "t0", "name": "t1"}, "t1"),
    "restore": ("POST database/restore", {"database": "t0", "at": "before"}, "t0"),
    "undrop": ("POST admin/database/undrop", {"name": "t0"}, "t0"),
}
"""The route and the fields of each operation, and the database that it leaves."""


@pytest.fixture(autouse=True)
def _all_are_large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(prebuilds, "LARGE", 1)


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch) -> Iterator[Run]:
    """Yield a function that runs a scene. The database t0 has the value 1 then, and had 0 at the
    bookmark ``before``."""

    async def prepare(life: Life) -> None:
        await execute(life, "CREATE TABLE cell AS SELECT 0 AS value")
        await life._insist(0, "POST database/bookmark", database="t0", name="before")
        await execute(life, "UPDATE cell SET value = 1")

    def run_scene(scene: Scene) -> None:
        monkeypatch.setattr(Life, "scene", scene, raising=False)
        story.play("scene")

    with closing(Story(Options())) as story:
        story.play("begin")
        run_scene(prepare)
        yield run_scene


@pytest.fixture
def bootstrapped(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The machines whose bootstrap has built its file itself."""
    machines, materialize = list[str](), Histories.materialize

    async def noting(self: Histories, history: str, at: Position, path: Path, **more: Any) -> None:
        if path.parent.name == "rsnapshots":
            machines.append(MACHINE.get())
        await materialize(self, history, at, path, **more)

    monkeypatch.setattr(Histories, "materialize", noting)
    return machines


def delay_prebuilds(monkeypatch: pytest.MonkeyPatch, **seconds: float) -> None:
    """Make the prebuilds of the named machines take so long."""
    write = Prebuilds._write

    async def slow(*arguments: Any) -> None:
        await trio.sleep(seconds.get(MACHINE.get(), 0))
        await write(*arguments)

    monkeypatch.setattr(Prebuilds, "_write", slow)


async def execute(life: Life, sql: str) -> None:
    response = await life._request(0, "POST database/exec", database="t0", sql=sql)
    assert not response.problem, response


async def value(life: Life, name: str, node: int = 0, **how: str) -> int:
    fields = {"database": name, "sql": "SELECT value FROM cell"} | how
    return (await life._request(node, "POST database/query", **fields)).body["items"][0]["value"]


async def operate(life: Life, operation: str) -> str:
    """Run an operation, which must succeed at once. Returns the name of its database."""
    route, fields, name = REQUESTS[operation]
    if operation == "undrop":
        await life._insist(1, "POST database/drop", database="t0")
    response = await life._request(1, route, **fields)
    assert not response.problem, response
    return name


def serves(life: Life, name: str) -> bool:
    return any(
        replica.serving and replica.record.creation.name == name
        for machine in life.cluster.machines
        for replica in machine.parts.node.state.replicas.values()
    )


def prebuilt_files(life: Life) -> list[Path]:
    scratches = (machine.directories.history_scratch for machine in life.cluster.machines)
    return [file for scratch in scratches for file in scratch.rglob("*.sqlite")]


async def prebuild_unused(life: Life, at: str) -> None:
    """Prebuild a restore of t0 that is never ordered, as if its node had ended."""
    resolved = (await life._insist(0, "GET database/resolve", database="t0", at=at)).body
    origin = Origin(resolved["id"], Position.parse(resolved["position"]))
    machine = life.cluster.machines[0]
    serving = next(it for it in machine.parts.node.services if isinstance(it, Serving))
    request = Request(OPERATOR)
    machine.call(machine.tasks.start_soon, serving.before_restore, request, resolved["id"], origin)
    await trio.sleep(2)
    assert len(prebuilt_files(life)) == 3


@pytest.mark.parametrize("operation", REQUESTS)
def test_database_serves_from_prebuilt_files_when_its_operation_succeeds(
    run: Run, bootstrapped: list[str], operation: str
) -> None:
    async def scene(life: Life) -> None:
        name = await operate(life, operation)
        assert serves(life, name)
        for node in range(3):
            assert await value(life, name, node) == (0 if operation == "restore" else 1)
        assert (bootstrapped, prebuilt_files(life)) == ([], [])

    run(scene)


def test_small_fork_stays_hibernating(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(life: Life) -> None:
        await operate(life, "fork")
        await trio.sleep(2)
        assert (serves(life, "t1"), prebuilt_files(life)) == (False, [])

    monkeypatch.setattr(prebuilds, "LARGE", 1 << 20)
    run(scene)


def test_old_generation_serves_while_a_restore_prebuilds_for_longer_than_a_query_may_wait(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(life: Life) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(operate, life, "restore")
            await trio.sleep(35)
            await execute(life, "UPDATE cell SET value = value + 1")
            assert await value(life, "t0") == 2
            progress = await life._request(2, "GET admin/database/progress", name="t0")
            assert progress.body["doing"].startswith("building its files, 0 of about")
        assert await value(life, "t0") == 0
        progress = await life._request(2, "GET admin/database/progress", name="t0")
        assert progress.body == {"doing": ""}

    delay_prebuilds(monkeypatch, node1=40, node2=40, node3=40)
    run(scene)


def test_restore_changes_nothing_if_its_client_leaves_during_the_prebuild(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(life: Life) -> None:
        with trio.move_on_after(5):
            await operate(life, "restore")
        await trio.sleep(30)
        assert len(prebuilt_files(life)) == 3
        assert await value(life, "t0") == 1

    delay_prebuilds(monkeypatch, node1=20, node2=20, node3=20)
    run(scene)


def test_restore_changes_nothing_if_its_key_is_revoked_during_the_prebuild(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(life: Life) -> None:
        created = (await life._insist(1, "POST admin/key/create", scope="admin")).body
        route, fields, _ = REQUESTS["restore"]
        async with trio.open_nursery() as nursery:
            with monkeypatch.context() as signed:
                signed.setattr(cluster, "_KEY", created["key"])
                nursery.start_soon(partial(life._request, 1, route, **fields))
                await trio.sleep(5)
            await life._insist(0, "POST admin/key/revoke", id=created["id"])
        assert len(prebuilt_files(life)) == 3
        assert await value(life, "t0") == 1

    delay_prebuilds(monkeypatch, node1=20, node2=20, node3=20)
    run(scene)


@pytest.mark.parametrize("is_repetition", [False, True])
def test_restore_that_is_overtaken_during_its_prebuild_changes_nothing(
    run: Run, monkeypatch: pytest.MonkeyPatch, is_repetition: bool
) -> None:
    """Its user has ordered another restore meanwhile, or the same one again."""

    async def overtaken(life: Life) -> None:
        fields = {"database": "t0", "at": "before"}
        response = await life._request(0, "POST database/restore", "first", **fields)
        assert response.problem == ("" if is_repetition else "rejected")

    async def scene(life: Life) -> None:
        await life._insist(0, "POST database/bookmark", database="t0", name="later")
        await execute(life, "UPDATE cell SET value = 2")
        key, at = ("first", "before") if is_repetition else ("second", "later")
        async with trio.open_nursery() as nursery:
            with monkeypatch.context() as delayed:
                delay_prebuilds(delayed, node1=40, node2=40, node3=40)
                nursery.start_soon(overtaken, life)
                await trio.sleep(5)
            await life._insist(1, "POST database/restore", key, database="t0", at=at)
        assert await value(life, "t0") == (0 if is_repetition else 1)

    run(scene)


def test_restore_does_not_wait_for_a_slow_minority_which_takes_its_file_later(
    run: Run, bootstrapped: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(life: Life) -> None:
        slow = life.cluster.machines[2]
        await operate(life, "restore")
        assert await value(life, "t0") == 0
        assert not slow.rqliteds
        await life._until("the slow member runs", lambda: slow.rqliteds)
        assert bootstrapped == []

    delay_prebuilds(monkeypatch, node3=20)
    run(scene)


@pytest.mark.parametrize("old", [1, 3])
def test_members_of_a_release_without_prebuilds_build_in_their_bootstraps(
    run: Run, bootstrapped: list[str], old: int
) -> None:
    async def unknown(_sender: str, _payload: bytes) -> bytes:
        raise PeerRejected("this kind of request is not known")

    async def scene(life: Life) -> None:
        machines: list[Machine] = life.cluster.machines
        for machine in machines[:old]:
            machine.parts.node.network.serve("prebuild", unknown)
        await operate(life, "restore")
        assert serves(life, "t0")
        assert await value(life, "t0") == 0
        # The node that has the request takes part in any case, because it is of this release.
        assert sorted(bootstrapped) == [it.name for it in machines[:old] if it is not machines[1]]

    run(scene)


def test_restore_succeeds_on_disks_without_room_for_a_prebuild(
    run: Run, bootstrapped: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(life: Life) -> None:
        await operate(life, "restore")
        assert serves(life, "t0")
        assert await value(life, "t0") == 0
        assert len(bootstrapped) == 3

    monkeypatch.setattr(DiskReserve, "free", lambda _reserve: 0)
    run(scene)


@pytest.mark.parametrize("operation", ["fork", "restore"])
def test_operation_says_what_it_has_done_if_its_database_does_not_wake(
    run: Run, monkeypatch: pytest.MonkeyPatch, operation: str
) -> None:
    def missing(*_: object) -> None:
        raise FileNotFoundError(2, "No such file or directory")

    async def scene(life: Life) -> None:
        route, fields, name = REQUESTS[operation]
        with monkeypatch.context() as broken:
            broken.setattr(Rqlited, "__init__", missing)
            response = await life._request(1, route, **fields)
        assert (response.problem, response.in_doubt) == ("may-have-committed", True)
        done = "the fork t1 is created" if operation == "fork" else "undoes that"
        assert f"{done}, but it does not serve yet" in response.body["detail"]
        assert "No such file or directory" in response.body["detail"]
        assert await value(life, name) == (0 if operation == "restore" else 1)

    run(scene)


def test_rollout_pauses_if_a_slow_database_cannot_be_reached(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No statement would migrate that database, so its schema must not be released unnoticed."""
    start = Rqlited.__init__

    def start_others(self: Rqlited, machine: Machine, process: Any, group: Any) -> None:
        record = machine.parts.node.state.records[process.spec.incarnation]
        if record.creation.name == "t0":
            raise FileNotFoundError(2, "No such file or directory")
        start(self, machine, process, group)

    async def state_after_rollout(life: Life) -> str:
        while True:
            await life._pass(10)
            (status,) = (await life._insist(0, "GET admin/migration/list")).body["items"]
            if status["state"] != "rolling":
                return status["state"]

    def warnings(life: Life) -> list[str]:
        services = [it for machine in life.cluster.machines for it in machine.parts.node.services]
        return [
            finding.summary
            for it in services
            if isinstance(it, Rollouts)
            for finding in it.problems()
        ]

    async def scene(life: Life) -> None:
        await life._insist(0, "POST admin/database/sleep", name="t0")
        await trio.sleep(2)
        assert not serves(life, "t0")
        files = {"1_add.sql": "CREATE TABLE added (value)"}
        with monkeypatch.context() as broken:
            broken.setattr(Rqlited, "__init__", start_others)
            fields = {"match": "t*", "files": files, "baseline": "none"}
            await life._insist(0, "POST admin/migration/push", **fields)
            assert await state_after_rollout(life) == "paused"
            await life._insist(0, "POST admin/migration/resume", match="t*", force=True)
            assert await state_after_rollout(life) == "done"
        (warning,) = warnings(life)
        assert "has failed on 1 of its databases" in warning

        await life._insist(0, "POST admin/migration/resume", match="t*")
        assert await state_after_rollout(life) == "done"
        assert warnings(life) == []
        await execute(life, "INSERT INTO added VALUES (1)")

    monkeypatch.setattr(tasks, "SLOW_S", 0.0)
    run(scene)


def test_prebuilt_file_of_another_origin_is_not_taken_and_expires(run: Run) -> None:
    async def scene(life: Life) -> None:
        await prebuild_unused(life, "now")
        await operate(life, "restore")
        assert await value(life, "t0") == 0
        assert len(prebuilt_files(life)) == 3
        await life._pass(prebuilds.KEPT_S)
        assert prebuilt_files(life) == []

    run(scene)


def test_erasure_deletes_prebuilt_files(run: Run) -> None:
    async def scene(life: Life) -> None:
        await prebuild_unused(life, "before")
        erased = await life._insist(0, "POST admin/database/erase", name="t0", drop=True)
        assert (erased.body["done"], prebuilt_files(life)) == (True, [])

    run(scene)


def test_erasure_waits_for_nodes_that_need_long_to_delete(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    erase = Prebuilds.erase

    async def slow(*arguments: Any) -> str:
        if MACHINE.get() != "node1" and not is_deleted.is_set():
            await trio.sleep(30)
            is_deleted.set()
        return await erase(*arguments)

    async def scene(life: Life) -> None:
        erased = await life._insist(0, "POST admin/database/erase", name="t0", drop=True)
        assert erased.body["done"], erased.body
        assert is_deleted.is_set()

    is_deleted = trio.Event()
    monkeypatch.setattr(Prebuilds, "erase", slow)
    run(scene)
