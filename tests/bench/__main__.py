"""``python -m tests.bench``: the command line. Exit codes: 0 measured; 1 it failed, or a binding
objective was missed; 2 there is no rqlited."""

from __future__ import annotations

import argparse
import json
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, cast

import httpx
import trio
from rich.console import Console

from protocol.limits import REPLICA_COUNTS, WHY_REPLICA_COUNTS
from runtime.demo.baseline import BaselineFailed
from runtime.rqlited.binary import RqlitedMissing, find_binary
from runtime.spawned import NodeDidNotStart
from tests.bench import figures
from tests.bench.bucket import bucket
from tests.bench.cycles import cycles
from tests.bench.failover import failover
from tests.bench.figures import BenchFailed, Figure
from tests.bench.heal import heal
from tests.bench.history import history
from tests.bench.hrana import hrana
from tests.bench.idle import idle
from tests.bench.large import large
from tests.bench.lifecycle import lifecycle
from tests.bench.query import query
from tests.bench.scale import scale
from tests.bench.thousand import MOST_AWAKE, thousand
from tests.bench.transactions import transactions

_FAILURES: Final = (BenchFailed, NodeDidNotStart, BaselineFailed, httpx.HTTPError)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a benchmark; gives the exit code."""
    given = _parsed(arguments)
    console = Console(
        highlight=False, stderr=given.json, width=None if sys.stdout.isatty() else 200
    )
    directory = Path(tempfile.mkdtemp(prefix="torpor-bench-"))
    try:
        find_binary()
        found: list[Figure] = trio.run(given.run, directory, given, console)
    except RqlitedMissing as missing:
        console.print(f"torpor: {missing}", soft_wrap=True, markup=False)
        return 2
    except (*_FAILURES, ExceptionGroup) as failed:
        failures = list(_failures(failed))
        if not failures:
            raise
        for each in failures:
            console.print(f"torpor: {each or type(each).__name__}", soft_wrap=True, markup=False)
        return 1
    finally:
        shutil.rmtree(directory, ignore_errors=True)
    if given.json:
        what = {key: getattr(given, key) for key in given.shown}
        sys.stdout.write(json.dumps(figures.as_json(given.bench, what, found)) + "\n")
    else:
        console.print(figures.table(found, given.beside))
    broken = figures.broken(found)
    for line in broken:
        console.print(f"torpor: missed: {line}", soft_wrap=True, markup=False)
    return 1 if broken else 0


def _parsed(arguments: Sequence[str] | None) -> Any:
    """The result has ``run`` (the benchmark), ``shown`` (options for the JSON) and ``beside`` (a
    column heading)."""
    parser = argparse.ArgumentParser(prog="python -m tests.bench")
    commands = parser.add_subparsers(dest="bench", required=True)

    command = commands.add_parser(
        "lifecycle", help="creation and wake-up beside the raw rqlited; messages of each operation"
    )
    command.add_argument(
        "--runs", type=_at_least(1), default=10, help="turns of each (default: 10)"
    )
    command.add_argument(
        "--rf",
        type=_at_least(1),
        default=1,
        help="replicas, each on a node of its own (default: 1)",
    )
    command.set_defaults(run=_lifecycle, shown=("rf",), beside="raw rqlited")

    command = commands.add_parser(
        "cycles", help="CPU time and rate of wake-and-hibernate cycles, on three nodes"
    )
    command.add_argument(
        "--databases", type=_at_least(1), default=100, help="how many (default: 100)"
    )
    command.add_argument(
        "--rounds", type=_at_least(1), default=3, help="cycles of each database (default: 3)"
    )
    command.set_defaults(run=_cycles, shown=("databases", "rounds"), beside="")

    command = commands.add_parser("thousand", help="what databases cost that sleep, on three nodes")
    command.add_argument(
        "--databases", type=_at_least(10), default=1_000, help="how many (default: 1000)"
    )
    command.add_argument(
        "--awake", type=_at_least(1), default=10, help="how many of them are woken (default: 10)"
    )
    command.add_argument(
        "--window",
        type=_at_least(1),
        default=30,
        help="seconds for which CPU is measured (default: 30)",
    )
    command.set_defaults(
        run=_thousand, shown=("databases", "awake", "window"), beside="empty nodes"
    )

    command = commands.add_parser(
        "scale", help="start, pauses, flight recorder and join with many hibernating databases"
    )
    command.add_argument(
        "--databases", type=_at_least(2), default=10_000, help="how many (default: 10000)"
    )
    command.add_argument(
        "--window",
        type=_at_least(1),
        default=65,
        help="seconds for which the idle node is observed (default: 65, for what runs each minute)",
    )
    command.set_defaults(run=_scale, shown=("databases", "window"), beside="beside")

    command = commands.add_parser(
        "heal", help="until databases have all their replicas again after a machine is lost"
    )
    command.add_argument(
        "--databases", type=_at_least(1), default=1_000, help="how many sleep (default: 1000)"
    )
    command.add_argument(
        "--megabytes", type=_at_least(0), default=0, help="of the one that is awake (default: 0)"
    )
    command.set_defaults(run=_heal, shown=("databases", "megabytes"), beside="beside")

    command = commands.add_parser("large", help="how a large database hibernates and wakes")
    command.add_argument(
        "--megabytes", type=_at_least(20), default=1_000, help="its size (default: 1000)"
    )
    command.set_defaults(run=_large, shown=("megabytes",), beside="beside")

    command = commands.add_parser(
        "query", help="reads and writes beside the raw rqlited; a hop; a flood on a sleeper"
    )
    command.add_argument(
        "--reads", type=_at_least(100), default=2_000, help="of each side (default: 2000)"
    )
    command.add_argument(
        "--seconds", type=_at_least(1), default=6, help="of load on each side (default: 6)"
    )
    command.set_defaults(run=_query, shown=("reads", "seconds"), beside="beside")

    command = commands.add_parser("hrana", help="libSQL's protocol beside Torpor's own endpoints")
    command.add_argument(
        "--reads", type=_at_least(100), default=2_000, help="of each side (default: 2000)"
    )
    command.set_defaults(run=_hrana, shown=("reads",), beside="beside")

    command = commands.add_parser(
        "transactions", help="open transactions beside writes of the raw rqlited"
    )
    command.add_argument(
        "--runs", type=_at_least(10), default=200, help="of one client (default: 200)"
    )
    command.add_argument(
        "--seconds", type=_at_least(1), default=6, help="of several clients (default: 6)"
    )
    command.set_defaults(run=_transactions, shown=("runs", "seconds"), beside="beside")

    command = commands.add_parser("bucket", help="the lag of the bucket, and requests when idle")
    command.add_argument("--seconds", type=_at_least(1), default=20, help="(default: 20)")
    command.set_defaults(run=_bucket, shown=("seconds",), beside="")

    command = commands.add_parser("history", help="writes with history, forks and restores")
    command.add_argument(
        "--megabytes", type=_at_least(10), default=500, help="of the large one (default: 500)"
    )
    command.add_argument(
        "--seconds", type=_at_least(1), default=10, help="of each round of writes (default: 10)"
    )
    command.set_defaults(run=_history, shown=("megabytes", "seconds"), beside="beside")

    command = commands.add_parser("failover", help="how long a write waits when its leader fails")
    command.add_argument("--runs", type=_at_least(1), default=7, help="of each fault (default: 7)")
    command.set_defaults(run=_failover, shown=("runs",), beside="")

    command = commands.add_parser("idle", help="CPU time of replicas that are awake and unused")
    command.add_argument("--seconds", type=_at_least(1), default=15, help="(default: 15)")
    command.set_defaults(run=_idle, shown=("seconds",), beside="")

    for command in commands.choices.values():
        command.add_argument("--json", action="store_true", help="one JSON object, nothing else")
    given: Any = parser.parse_args(arguments)
    if getattr(given, "rf", 1) not in REPLICA_COUNTS:
        parser.error(f"--rf: {WHY_REPLICA_COUNTS}")
    if given.bench == "thousand" and given.awake > min(given.databases, MOST_AWAKE):
        parser.error(f"--awake: at most --databases, and {MOST_AWAKE}")
    return given


def _at_least(least: int) -> Callable[[str], int]:
    def number(text: str) -> int:
        value = int(text)
        if value < least:
            raise argparse.ArgumentTypeError(f"at least {least}")
        return value

    return number


async def _lifecycle(directory: Path, given: Any, console: Console) -> list[Figure]:
    return await lifecycle(directory, given.runs, given.rf, console)


async def _failover(directory: Path, given: Any, console: Console) -> list[Figure]:
    return await failover(directory, given.runs, console)


async def _idle(directory: Path, given: Any, console: Console) -> list[Figure]:
    return await idle(directory, given.seconds, console)


async def _bucket(directory: Path, given: Any, console: Console) -> list[Figure]:
    return await bucket(directory, given.seconds, console)


async def _history(directory: Path, given: Any, console: Console) -> list[Figure]:
    return await history(directory, given.megabytes, given.seconds, console)


async def _cycles(directory: Path, given: Any, console: Console) -> list[Figure]:
    return await cycles(directory, given.databases, given.rounds, console)


async def _thousand(directory: Path, given: Any, console: Console) -> list[Figure]:
    return await thousand(directory, given.databases, given.awake, given.window, console)


async def _scale(directory: Path, given: Any, console: Console) -> list[Figure]:
    return await scale(directory, given.databases, given.window, console)


async def _heal(directory: Path, given: Any, console: Console) -> list[Figure]:
    return await heal(directory, given.databases, given.megabytes, console)


async def _large(directory: Path, given: Any, console: Console) -> list[Figure]:
    return await large(directory, given.megabytes, console)


async def _query(directory: Path, given: Any, console: Console) -> list[Figure]:
    return await query(directory, given.reads, given.seconds, console)


async def _hrana(directory: Path, given: Any, console: Console) -> list[Figure]:
    return await hrana(directory, given.reads, console)


async def _transactions(directory: Path, given: Any, console: Console) -> list[Figure]:
    return await transactions(directory, given.runs, given.seconds, console)


def _failures(error: Exception) -> Iterator[Exception]:
    """What failed, if nothing else did."""
    if isinstance(error, _FAILURES):
        yield error
    elif isinstance(error, ExceptionGroup):
        several = cast("ExceptionGroup[Exception]", error)
        if several.split(_FAILURES)[1] is None:
            for each in several.exceptions:
                yield from _failures(each)


if __name__ == "__main__":
    sys.exit(main())
