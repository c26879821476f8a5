"""What every workload runs in. It stops all processes and removes all mounts on every exit path,
and prints the report."""

from __future__ import annotations

import os
import random
import sys
from argparse import ArgumentParser, Namespace
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path
from typing import Final

import trio
from attrs import frozen

from runtime.spawned import until_interrupted
from tests.harness import network
from tests.harness.cluster import MARK, Cluster
from tests.harness.journal import Journal

SHOWN: Final = 20
"""The most failures, operations, rows or log lines that are printed in one place."""


@frozen
class Workload:
    """What the command line needs to know of a workload."""

    summary: str
    play: Callable[[Run, Cluster], Awaitable[None]]
    """Starts the cluster, applies load and faults, and reports to ``Journal.fail``."""
    minutes: float
    least_minutes: float = 0.1
    add_arguments: Callable[[ArgumentParser], None] = lambda _parser: None
    namespaces: tuple[network.Namespace, ...] = ()
    """``--net`` is required if it is listed. Without ``--mount``, ``Run.may_mount`` is false."""
    prepare: Callable[[], None] = lambda: None
    """Runs first, while the harness still has the machine's network."""


class Run:
    """One run of a workload. All its files go into ``directory``."""

    def __init__(self, directory: Path, options: Namespace, *, may_mount: bool) -> None:
        self.directory, self.options, self.may_mount = directory, options, may_mount
        self.seed: int = options.seed
        self.seconds: float = 60 * options.minutes
        self.journal = Journal(directory / "journal.jsonl")
        self._finished = False

    def chance(self, purpose: str) -> random.Random:
        """A generator for one purpose, so that the order of tasks does not change its draws."""
        return random.Random(f"{purpose} of {self.seed}")

    async def play(self, workload: Workload) -> int:
        """Run the workload until it ends or a signal arrives. Returns the exit code."""
        self.journal.log(f"seed {self.seed}, {self.seconds / 60:g} minutes, {self.directory}")
        os.environ[MARK] = str(self.directory)
        try:
            await until_interrupted(lambda: self._play(workload))
        finally:
            self.journal.close()
            self._report()
        return 1 if self.journal.failures else 0 if self._finished else 130

    async def _play(self, workload: Workload) -> None:
        with closing(Cluster(self.directory, self.journal)) as cluster:
            try:
                async with trio.open_nursery() as cluster.nursery:
                    await workload.play(self, cluster)
                    self._finished = True
                    cluster.nursery.cancel_scope.cancel()
            except* Exception as errors:
                # Recorded before the cluster closes, which keeps the disks of a failed run.
                self.journal.fail(f"the run itself broke off: {errors!r}")
                raise

    def _report(self) -> None:
        journal = self.journal
        lines = [f"\n{journal.now / 60:.1f} minutes, seed {self.seed}:"]
        lines += [f"  {what:44}{count:>10,}" for what, count in sorted(journal.counts.items())]
        if journal.gap[1]:
            lines.append("  longest wait for a success: {:.1f} s ({})".format(*journal.gap))
        lines += [f"FAILED: {what}" for what in journal.failures[:SHOWN]]
        if journal.failures:
            again = [*sys.argv[1:], *([] if "--seed" in sys.argv else ["--seed", str(self.seed)])]
            lines.append(f"kept: {self.directory}")
            lines.append(f"again: python -m tests.harness {' '.join(again)}")
        elif self._finished:
            lines.append("all checks passed")
        sys.stdout.write("\n".join(lines) + "\n")
