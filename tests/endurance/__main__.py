"""Real nodes with real databases under clients, faults and sleeps, for as long as it is told; and
again and again every row is compared with what the clients were told. It finds rows that are lost
or doubled, whatever the cause.

    python -m tests.endurance [--minutes 60] [--storms 2] [--seed 7] [--only report,disk] [--directory DIR]

The seed says what is done; what it meets is the machine's. A failure says what is wrong, keeps the
directory, and exits with 1.
"""

from __future__ import annotations

import argparse
import os
import random
import shutil
import signal
import sys
import tempfile
from pathlib import Path

import trio

from runtime.gateway.callers.key_ring import new_key
from tests.endurance import calm
from tests.endurance.acts import Storm, live
from tests.endurance.calm import APP, Hopeless
from tests.endurance.database import Database, client
from tests.endurance.faults import Faults
from tests.endurance.ledger import RowsWrong
from tests.endurance.machines import machines
from tests.harness.journal import Journal
from tests.harness.machines import MARK, Machine, end_all, switch_on, unmount
from tests.harness.network import alone

MOUNTS = "TORPOR_ENDURANCE_MOUNTS"
"""In the environment of a run that may mount: it has a mount namespace of its own."""
DATABASES = {"solo": 1, "duo": 1, "ledger": 3, "orders": 3, "stock": 3}
"""Name → replicas."""
STORM = (30.0, 80.0)
"""Seconds."""
REPORT = "report"
KINDS = {
    REPORT: 0.7,
    "kill": 0.3,
    "stop": 0.3,
    "restart": 0.3,
    "memory": 0.3,
    "disk": 0.4,
    "lose": 0.3,
}
"""What may happen in a storm, and the share of storms that have it."""
FIRST = {0: [REPORT], 1: ["disk"]}
"""The first storms: what cost most rows so far, so that a short run meets it, too."""
SHOWN = 12
"""Rows and lines that a failure prints."""


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.endurance", description=(__doc__ or "").split("\n\n")[0]
    )
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--storms", type=int, help="end after so many, whatever the minutes")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    parser.add_argument("--nodes", type=int, default=4, help="3 or more (4)")
    parser.add_argument("--only", help=f"what happens in every storm, by comma: {','.join(KINDS)}")
    parser.add_argument(
        "--directory",
        type=Path,
        help="must not exist; else one below the directory for temporary files",
    )
    chosen = parser.parse_args()
    chosen.only = chosen.only.split(",") if chosen.only else []
    if unknown := set(chosen.only) - set(KINDS):
        parser.error(f"--only knows {', '.join(KINDS)}, not {', '.join(unknown)}")
    if MOUNTS not in os.environ:
        _enter_namespace()
    directory = chosen.directory or Path(tempfile.mkdtemp(prefix="torpor-endurance-"))
    directory.mkdir(exist_ok=chosen.directory is None)
    return trio.run(Run(directory.resolve(), chosen).play)


def _enter_namespace() -> None:
    """Start again where a mount is seen by this run alone, and ends with it, whatever ends it.
    Returns only where that is not allowed."""
    if command := alone("--mount"):
        os.environ[MOUNTS] = "1"
        again = [*command, sys.executable, "-m", "tests.endurance", *sys.argv[1:]]
        os.execvp(again[0], again)
    os.environ[MOUNTS] = ""


class Run:
    """One run, from the first node to the last figure. ``wrong``: why it failed."""

    def __init__(self, directory: Path, chosen: argparse.Namespace) -> None:
        self.directory, self.chosen = directory, chosen
        self.journal = Journal(directory / "journal.jsonl")
        self.chance = random.Random(chosen.seed)
        self.machines: list[Machine] = []
        self.wrong: list[str] = []
        self.interrupted = False

    async def play(self) -> int:
        self.journal.say(
            f"seed {self.chosen.seed}, {self.chosen.minutes:g} minutes, {self.directory}"
        )
        if not os.environ[MOUNTS]:
            self.journal.say("this process may not mount: no disk will be full")
        os.environ[MARK] = str(self.directory)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._until_signal, nursery.cancel_scope)
                await self._cluster()
                nursery.cancel_scope.cancel()
        except BaseException as error:
            self.wrong.append(f"the run itself broke off: {error!r}")
            raise
        finally:
            end_all(self.directory)
            self._report()
        return 1 if self.wrong or self.journal.late else 130 if self.interrupted else 0

    async def _until_signal(self, scope: trio.CancelScope) -> None:
        with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
            async for _ in signals:
                self.interrupted = True
                scope.cancel()

    async def _cluster(self) -> None:
        key, digest = new_key()
        mounts = bool(os.environ[MOUNTS])
        self.machines = machines(
            self.directory, self.chosen.nodes, digest, APP, self.journal, mounts=mounts
        )
        async with client(key) as http, trio.open_nursery() as nursery:
            await switch_on(nursery, self.machines)
            databases = [
                Database(
                    name,
                    replicas,
                    self.machines,
                    http,
                    self.journal,
                    random.Random(f"{self.chosen.seed} {name}"),
                )
                for name, replicas in DATABASES.items()
            ]
            for database in databases:
                await database.prepare()
            self.journal.say(f"{len(self.machines)} nodes, {len(databases)} databases")
            nursery.start_soon(calm.count_sleeps, databases, self.journal)
            try:
                while self._goes_on():
                    await self._round(databases)
            except* (RowsWrong, Hopeless) as errors:
                self._blame(errors)
            nursery.cancel_scope.cancel()

    def _goes_on(self) -> bool:
        enough = self.journal.counts["storms"] == self.chosen.storms
        return self.journal.now < self.chosen.minutes * 60 and not enough

    async def _round(self, databases: list[Database]) -> None:
        """A storm, and the calm after it."""
        # Not everything in every storm: a fault that restarts a process hides what another one
        # would have shown.
        some = [kind for kind, share in KINDS.items() if self.chance.random() < share]
        kinds = self.chosen.only or FIRST.get(self.journal.counts["storms"], some)
        self.journal.say(f"a storm: {', '.join(kinds) or 'clients alone'}")
        storm = Storm(long_reads=REPORT in kinds)
        faults = Faults(self.machines, databases, self.chance)
        async with trio.open_nursery() as nursery:
            for database in databases:
                nursery.start_soon(live, database, storm)
            nursery.start_soon(faults.blow, storm, [kind for kind in kinds if kind in faults.kinds])
            await trio.sleep(self.chance.uniform(*STORM))
            storm.over.set()
        self.journal.say("calm: everything is compared")
        async with trio.open_nursery() as nursery:
            for database in databases:
                nursery.start_soon(calm.compare, database)
        self.journal.counts["storms"] += 1

    def _blame(self, errors: BaseExceptionGroup[Exception]) -> None:
        for error in errors.exceptions:
            if isinstance(error, BaseExceptionGroup):
                self._blame(error)
                continue
            self.wrong.append(str(error))
            self.journal.say(f"WRONG: {error}")
            for row in error.rows[:SHOWN] if isinstance(error, RowsWrong) else ():
                self.journal.say(f"  {row}")
            member = error.member if isinstance(error, RowsWrong) else 0
            for machine in self.machines:
                if machine.number == member or machine.node is None:
                    print(f"the last lines of node {machine.number}'s log:\n{machine.log(SHOWN)}")

    def _report(self) -> None:
        journal, bad = self.journal, bool(self.wrong or self.journal.late)
        journal.close()
        for machine in self.machines:
            if machine.small:
                unmount(machine, keep=bad)
        print(f"\n{journal.now / 60:.1f} minutes, seed {self.chosen.seed}:")
        for what, count in sorted(journal.counts.items()):
            print(f"  {what:44}{count:>10,}")
        print(f"  longest gap without an answer: {journal.gap[0]:.1f} s ({journal.gap[1]})")
        for what in self.wrong + journal.late:
            print(f"WRONG: {what}")
        if bad:
            print(
                f"kept: {self.directory}; again: python -m tests.endurance {' '.join(sys.argv[1:])}"
            )
        else:
            shutil.rmtree(self.directory)


if __name__ == "__main__":
    sys.exit(main())
