"""An event loop in virtual time, for the parts of a worker that depend on its node's lag."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from selectors import SelectSelector
from typing import Any

from runtime.common.channel.lag import Lag


class SlowNode(asyncio.SelectorEventLoop):
    """The node returns each echo after ``round_trip_s``. The time jumps to the next timer."""

    def __init__(self, round_trip_s: float) -> None:
        self.now = 0.0
        self.round_trip_s = round_trip_s
        self.lag = Lag(self._echo, self.time)
        selector = SelectSelector()
        selector.select = self._jump
        super().__init__(selector)

    def _echo(self, _frame: object) -> None:
        self.call_later(self.round_trip_s, self.lag.on_echo)

    def _jump(self, timeout: float | None = None) -> list[Any]:
        assert timeout is not None, "all tasks wait for ever"
        self.now += timeout + 1e-9
        return []

    def time(self) -> float:
        return self.now

    def run(self, story: Coroutine[Any, Any, None]) -> None:
        with asyncio.Runner(loop_factory=lambda: self) as runner:
            runner.run(story)
