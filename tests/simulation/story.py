"""Plays the steps of one life, and keeps them as a story that can be stored and played again."""

from __future__ import annotations

import gc
import hashlib
import json
import math
import queue
import shutil
import sys
import tempfile
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import patch

import attrs
import structlog
import trio
import trio.testing

from runtime.common.machine import clock
from runtime.node.history import replay
from runtime.node.rqlited.supervisor import LONG_LOG
from tests.simulation import host
from tests.simulation.checks import DAY
from tests.simulation.cluster import MACHINE, Cluster
from tests.simulation.life import Life, Options
from torpor import cached_file, page_cache

Step = tuple[str, dict[str, Any]]
_MEMORY = "/dev/shm" if Path("/dev/shm").is_dir() else None
"""The runtime syncs its files, which takes no time there."""


class Story:
    """One life. Its cluster runs in another thread, and only during :meth:`play`.

    Args:
        show: Gets a line for each step, request, fault, request to the bucket and line of a log.
    """

    def __init__(self, options: Options, show: Callable[[str, str], None] | None = None) -> None:
        self.options = options
        self.steps: list[Step] = []
        self.counts = Counter[str]()
        """How often each kind of event has happened."""
        self.failed = False
        self._show = show
        self._digest = hashlib.sha256()
        self._clock = trio.testing.MockClock(autojump_threshold=0)
        self._steps = queue.SimpleQueue[Step | None]()
        self._outcomes = queue.SimpleQueue[BaseException | None]()
        self._directory = Path(tempfile.mkdtemp(prefix="torpor-life-", dir=_MEMORY))
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    @property
    def years(self) -> float:
        return self._clock.current_time() / DAY / 365

    @property
    def digest(self) -> str:
        """A digest of all that has happened so far, with its times."""
        return self._digest.hexdigest()[:16]

    def play(self, name: str, /, **arguments: Any) -> None:
        """Run a method of :class:`Life`, and raise what it raises."""
        self.steps.append(step := (name, arguments))
        self._steps.put(step)
        if (error := self._outcomes.get()) is not None:
            self.failed = True
            while isinstance(error, BaseExceptionGroup):
                error = error.exceptions[0]
            raise error

    def close(self) -> None:
        self._steps.put(None)
        self._thread.join()
        shutil.rmtree(self._directory)

    def save(self, path: Path) -> None:
        lines = [attrs.asdict(self.options), *self.steps]
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("".join(f"{json.dumps(line)}\n" for line in lines))

    def _trace(self, kind: str, *details: object) -> None:
        text = " ".join(map(str, details)).replace(str(self._directory), "")
        days, seconds = divmod(self._clock.current_time(), DAY)
        line = f"day {days:4.0f} {seconds:10.3f}  {MACHINE.get():5}  {text}"
        if kind != "log":  # Logs have ports, sizes and measured times.
            self._digest.update(line.encode())
        if self._show is not None:
            self._show(kind, line)

    def _log(self, _logger: object, _level: str, event: dict[str, Any]) -> Any:
        if error := event.pop("exc_info", None):
            self._errors.append(error if isinstance(error, BaseException) else sys.exception())
        if self._show is not None:
            self._trace("log", event.pop("event"), *(f"{k}={v}" for k, v in event.items()))
        raise structlog.DropEvent

    def _run(self) -> None:
        level = "debug" if self._show else "error"
        structlog.configure([self._log], structlog.make_filtering_bound_logger(level))
        thresholds = gc.get_threshold()
        gc.set_threshold(50_000, 20, 50)
        try:
            with (
                host.hidden(self.options.seed),
                patch.object(clock, "monotonic", self._clock.current_time),
                patch.object(page_cache, "now", self._clock.current_time),
                patch.object(cached_file, "READ_S", math.inf),
            ):
                trio.run(self._live, clock=self._clock)
        except BaseException as error:  # noqa: BLE001 (play raises it)
            self._outcomes.put(error)
        finally:
            gc.set_threshold(*thresholds)

    async def _live(self) -> None:
        replay.SANDBOX.set(replay.apply)
        options = self.options
        self._clock.jump(1)
        async with trio.open_nursery() as tasks:
            long_log = 64 << 10 if options.short_logs else LONG_LOG
            directory = self._directory / "machines"
            cluster = Cluster(
                directory, options.seed, options.settings, long_log, tasks, self._trace
            )
            cluster.client_lease_s = options.client_lease_s
            self.counts, self._errors = cluster.counts, cluster.errors
            life = Life(cluster, options)
            # Waiting here blocks trio, so virtual time stands still between two steps.
            while (step := self._steps.get()) is not None:
                self._trace("step", *step)
                await life.step(*step)
                self._outcomes.put(None)
            tasks.cancel_scope.cancel()


def play(path: Path, show: Callable[[str, str], None] | None = None) -> str:
    """Play a stored life, and return its digest. Raises what its failing step raises."""
    options, *steps = map(json.loads, path.read_text().splitlines())
    with closing(Story(Options(**options), show)) as story:
        for name, arguments in steps:
            story.play(name, **arguments)
    return story.digest
