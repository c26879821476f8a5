"""A page of the change feed without ``more`` has every acknowledged write."""

from __future__ import annotations

from contextlib import closing

import pytest
import trio

from protocol.wire.records import Position
from runtime.node.history.archiver import Archiver
from runtime.node.history.segment import Write
from tests.simulation.cluster import MACHINE
from tests.simulation.life import Life, Options
from tests.simulation.story import Story

pytestmark = pytest.mark.slow


def test_page_is_complete_if_rqlited_stops_between_the_count_and_the_read(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    committed = Archiver.committed

    async def scene(life: Life) -> None:
        machine = life.cluster.machines[0]
        (rqlited,) = machine.rqliteds.values()

        async def kill_and_read(
            archiver: Archiver, incarnation: str, after: Position
        ) -> tuple[list[Write], Position]:
            if MACHINE.get() == machine.name and rqlited.returncode is None:
                run = machine.parts.supervisor.run_of(incarnation)
                rqlited.kill()
                while machine.parts.supervisor.run_of(incarnation) is run:  # noqa: ASYNC110
                    await trio.sleep(0.0001)
            return await committed(archiver, incarnation, after)

        cursor = (await life._insist(0, "GET database/changes", database="t0")).body["cursor"]
        for _ in range(3):
            await life.write(0, 0, ["insert"], keyed=False)
        monkeypatch.setattr(Archiver, "committed", kill_and_read)
        page = await life._insist(0, "GET database/changes", database="t0", after=cursor)
        assert rqlited.returncode is not None
        assert (len(page.body["batches"]), page.body["more"]) == (3, False)

    monkeypatch.setattr(Life, "scene", scene, raising=False)
    with closing(Story(Options())) as story:
        story.play("begin")
        story.play("scene")
