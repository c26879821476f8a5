from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.simulation.life import Life, Options
from tests.simulation.story import Story


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch) -> Iterator:
    """A function that plays a scene on a formed cluster, whose databases stay awake."""

    def run_scene(scene) -> None:
        async def play(life: Life) -> None:
            await life.heal()
            await life._until_formed()
            await scene(life)

        monkeypatch.setattr(Life, "scene", play, raising=False)
        story.play("scene")

    with closing(Story(Options(hibernates=False))) as story:
        yield run_scene
