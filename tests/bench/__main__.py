"""``python -m tests.bench``: the command line. Exit codes: 0 measured; 1 it failed, or a binding
objective was missed; 2 there is no rqlited."""

from __future__ import annotations

import argparse
import json
import os
import re
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, cast

import httpx
import psutil
import trio
from rich.console import Console

from protocol.limits import REPLICA_COUNTS, WHY_REPLICA_COUNTS
from runtime.cli.spawned.node import NodeDidNotStart, until_interrupted
from runtime.node.rqlited.binary import RqlitedMissing, find_binary
from tests.bench import app, attacks, bucket, figures, pages, plot, scale, tenants
from tests.bench.baseline import BaselineFailed
from tests.bench.copies import copies
from tests.bench.deploy import deploy
from tests.bench.failover import failover
from tests.bench.figures import BenchFailed, Figure
from tests.bench.fleet import fleet
from tests.bench.followed import followed
from tests.bench.interfaces import GROUPS, interfaces
from tests.bench.large import large
from tests.bench.lifecycle import lifecycle
from tests.bench.neighbours import neighbours
from tests.bench.programs import SQLITE
from tests.bench.query import CASES, query
from tests.bench.revert import revert
from tests.bench.systems import POSTGRES, python_of
from tests.harness.machines import enter_namespaces
from torpor import TorporError

_FAILURES: Final = (BenchFailed, NodeDidNotStart, BaselineFailed, httpx.HTTPError, TorporError)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a benchmark; gives the exit code."""
    given = _parsed(arguments)
    # Otherwise each new process would compile the nodes' code again, which would be measured too.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    directory = Path(tempfile.mkdtemp(prefix="torpor-bench-"))
    try:
        return _run(given, directory)
    finally:
        # The figures are printed first, because deleting thousands of replicas can take minutes.
        shutil.rmtree(directory, ignore_errors=True)


def _run(given: Any, directory: Path) -> int:
    console = Console(
        highlight=False, stderr=given.json, width=None if sys.stdout.isatty() else 200
    )
    if given.bench in ("app", "interfaces", "large", "scale", "tenants") and _is_in_memory(
        directory
    ):
        console.print("torpor: the data is in memory, where writes cost less: set TMPDIR to a disk")
    try:
        find_binary()
        found = trio.run(_measure, directory, given, console)
    except RqlitedMissing as missing:
        console.print(f"torpor: {missing}", soft_wrap=True, markup=False)
        return 2
    except (*_FAILURES, ExceptionGroup) as failed:
        failures = list(_failures(failed))
        if not failures:
            raise
        for failure in failures:
            because = str(failure)
            if isinstance(failure, httpx.RequestError):  # The text of a timeout is empty.
                because = f"{failure.request.url}: {failure!r}"
            console.print(f"torpor: {because}", soft_wrap=True, markup=False)
        return 1
    if given.json:
        what = {key: getattr(given, key) for key in given.shown}
        sys.stdout.write(json.dumps(figures.as_json(given.bench, what, found)) + "\n")
        sys.stdout.flush()
    else:
        console.print(figures.table(found, given.beside))
    if getattr(given, "plot", None):
        given.plot.write_text(plot.goodput_svg(found), "utf-8")
    broken = figures.broken(found)
    for line in broken:
        console.print(f"torpor: missed: {line}", soft_wrap=True, markup=False)
    return 1 if broken else 0


def _is_in_memory(directory: Path) -> bool:
    mounts = [
        mount
        for mount in psutil.disk_partitions(all=True)
        if directory.resolve().is_relative_to(mount.mountpoint)
    ]
    return max(mounts, key=lambda mount: len(mount.mountpoint)).fstype == "tmpfs"


async def _measure(directory: Path, given: Any, console: Console) -> list[Figure]:
    """Run the benchmark. A signal cancels it, so that its nodes are stopped, and then this raises
    :class:`BenchFailed`."""
    measured: list[Figure] | None = None

    async def work() -> None:
        nonlocal measured
        measured = await given.run(directory, given, console)

    await until_interrupted(work)
    if measured is None:
        raise BenchFailed("the benchmark was interrupted by a signal")
    return measured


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

    command = commands.add_parser("fleet", help="a query across databases, and the change feed")
    command.add_argument(
        "--databases", type=_at_least(2), default=10_000, help="how many (default: 10000)"
    )
    command.add_argument(
        "--followers", type=_at_least(1), default=1_000, help="that wait (default: 1000)"
    )
    command.set_defaults(run=_fleet, shown=("databases", "followers"), beside="without")

    command = commands.add_parser("deploy", help="Django's migrate_tenants on hibernating tenants")
    command.add_argument(
        "--tenants", type=_at_least(2), default=1_000, help="how many (default: 1000)"
    )
    command.add_argument(
        "--compared", type=_at_least(1), default=10, help="that are migrated in turn (default: 10)"
    )
    command.set_defaults(run=_deploy, shown=("tenants", "compared"), beside="in turn")

    command = commands.add_parser(
        "query", help="reads and writes beside plain rqlited; overload; a flood that wakes"
    )
    command.add_argument(
        "--case", action="append", choices=CASES, help="may be repeated (default: all)"
    )
    command.add_argument("--rounds", type=_at_least(1), default=3, help="(default: 3)")
    command.add_argument(
        "--seconds", type=_at_least(1), default=2, help="of each load in a round (default: 2)"
    )
    command.set_defaults(run=_query, shown=("rounds", "seconds"), beside="plain rqlited")

    command = commands.add_parser("failover", help="how long a write waits when its leader fails")
    command.add_argument("--runs", type=_at_least(1), default=7, help="of each fault (default: 7)")
    command.set_defaults(run=_failover, shown=("runs",), beside="")

    command = commands.add_parser("followed", help="files and CPU time after many followed writes")
    command.add_argument("--writes", type=_at_least(1), default=50_000, help="(default: 50000)")
    command.set_defaults(run=_followed, shown=("writes",), beside="at first")

    command = commands.add_parser("revert", help="the revert of a large delete with a cascade")
    command.add_argument("--rows", type=_at_least(2), default=500_000, help="(default: 500000)")
    command.set_defaults(run=_revert, shown=("rows",), beside="their insert")

    command = commands.add_parser("copies", help="local reads, and the memory for a first copy")
    command.add_argument("--megabytes", type=_at_least(100), default=500, help="(default: 500)")
    command.set_defaults(run=_copies, shown=("megabytes",), beside="remote; a tenth")

    command = commands.add_parser("bucket", help="a restore and a recovery from a distant bucket")
    command.add_argument(
        "--case", action="append", choices=bucket.CASES, help="may be repeated (default: all)"
    )
    command.set_defaults(run=_bucket, shown=(), beside="plain downloads; the link")

    _add_app(commands.add_parser("app", help="pages, transactions and reports of a program"))
    _add_interfaces(commands.add_parser("interfaces", help="each interface at two sizes"))
    _add_large(commands.add_parser("large", help="the life of one large tenant; needs root"))
    _add_scale(commands.add_parser("scale", help="routine operations on many sleeping tenants"))
    _add_tenants(commands.add_parser("tenants", help="many tenants, of which few are busy"))
    _add_neighbours(commands.add_parser("neighbours", help="a quiet tenant beside attacks"))

    for command in commands.choices.values():
        command.add_argument("--json", action="store_true", help="one JSON object, nothing else")
    given: Any = parser.parse_args(arguments)
    if getattr(given, "rf", 1) not in REPLICA_COUNTS:
        parser.error(f"--rf: {WHY_REPLICA_COUNTS}")
    if getattr(given, "plot", None) and given.case != "overload":
        parser.error("--plot: only --case overload measures the goodput at several loads")
    if given.bench == "app" and len(set(given.against) - {SQLITE, POSTGRES}) > 1:
        parser.error("--against: name at most one other checkout")
    if given.bench == "large":
        enter_namespaces(parser.error)
    return given


def _add_app(command: argparse.ArgumentParser) -> None:
    for option, choices in (
        ("--case", app.CASES),
        ("--client", app.CLIENTS),
        ("--place", pages.PLACES),
    ):
        command.add_argument(
            option, action="append", choices=choices, help="may be repeated (default: all)"
        )
    command.add_argument(
        "--against",
        action="append",
        type=lambda text: text if text == SQLITE else _postgres_or_checkout(text),
        default=[],
        metavar="WHAT",
        help="`postgres` (the default), the directory of a checkout whose nodes and client run, or "
        "`sqlite`, which always runs; may be repeated",
    )
    command.add_argument(
        "--turns", type=_at_least(1), default=5, help="of each work and query (default: 5)"
    )
    command.add_argument("--scale", type=float, default=0.1, help="of TPC-H (default: 0.1)")
    command.add_argument(
        "--keep", type=Path, metavar="DIR", help="keep Wagtail and its site here, or reuse them"
    )
    command.set_defaults(run=_app, shown=("against", "turns", "scale"), beside="beside")


def _add_interfaces(command: argparse.ArgumentParser) -> None:
    command.add_argument(
        "--group", action="append", choices=GROUPS, help="may be repeated (default: all)"
    )
    command.add_argument("--turns", type=_at_least(1), default=3, help="of each size (default: 3)")
    command.set_defaults(run=_interfaces, shown=("turns",), beside="the slower one")


def _add_large(command: argparse.ArgumentParser) -> None:
    command.add_argument("--megabytes", type=_at_least(1), default=200, help="(default: 200)")
    command.add_argument(
        "--writes", type=_at_least(1), default=1_000, help="steady small ones (default: 1000)"
    )
    _add_settle(command)
    command.set_defaults(run=_large, shown=("megabytes", "writes", "settle"), beside="")


def _add_settle(command: argparse.ArgumentParser) -> None:
    command.add_argument(
        "--settle",
        type=_at_least(0),
        default=300,
        help="the most seconds to wait after a step for its work in the background (default: 300)",
    )


def _add_scale(command: argparse.ArgumentParser) -> None:
    command.add_argument(
        "--tenants",
        type=_at_least(scale.FEWEST_TENANTS),
        nargs="+",
        default=[1_000],
        help="one size or several, which are compared with the smallest (default: 1000)",
    )
    command.add_argument(
        "--operation",
        action="append",
        choices=scale.OPERATIONS,
        help="may be repeated; the start is always measured (default: all)",
    )
    command.add_argument(
        "--rate", type=_at_least(1), default=20, help="visitors' reads a second (default: 20)"
    )
    command.add_argument(
        "--seconds",
        type=_at_least(1),
        default=15,
        help="for which the visitors go on after each operation (default: 15)",
    )
    _add_settle(command)
    shown = ("tenants", "operation", "rate", "seconds", "settle")
    command.set_defaults(run=_scale, shown=shown, beside="fewest tenants")


def _add_tenants(command: argparse.ArgumentParser) -> None:
    command.add_argument("--case", choices=tenants.CASES, default="zipf", help="(default: zipf)")
    command.add_argument("--tenants", type=_at_least(1), help=_defaults("tenants"))
    command.add_argument(
        "--rate",
        type=_at_least(1),
        default=50,
        help="requests a second, except for overload (default: 50)",
    )
    command.add_argument(
        "--seconds", type=_at_least(1), help=f"that are measured {_defaults('seconds')}"
    )
    command.add_argument(
        "--warm-up",
        type=_at_least(1),
        help=f"seconds of load before a measurement {_defaults('warm_up')}",
    )
    command.add_argument(
        "--set",
        action="append",
        type=_setting,
        default=[],
        metavar="SECTION.KEY=VALUE",
        help="a setting of all nodes; may be repeated",
    )
    command.add_argument(
        "--against",
        action="append",
        type=_other_system,
        default=[],
        metavar="WHAT",
        help="also run on `postgres`, on the checkout in this directory, or with this "
        "SECTION.KEY=VALUE, and show the ratios; may be repeated for more settings",
    )
    command.add_argument(
        "--keep", type=Path, metavar="DIR", help="keep the prepared cluster here, or reuse it"
    )
    command.add_argument(
        "--plot", type=Path, metavar="FILE", help="draw the goodput of an overload, as SVG"
    )
    shown = ("case", "tenants", "rate", "seconds", "warm_up", "set", "against")
    command.set_defaults(run=_tenants, shown=shown, beside="against")


def _defaults(option: str) -> str:
    values = (f"{name} {getattr(case, option)}" for name, case in tenants.CASES.items())
    return f"(default: {', '.join(values)})"


def _add_neighbours(command: argparse.ArgumentParser) -> None:
    for option, choices in (("--case", tuple(attacks.CASES)), ("--path", attacks.PATHS)):
        command.add_argument(
            option, action="append", choices=choices, help="may be repeated (default: all)"
        )
    command.add_argument(
        "--requests",
        type=_at_least(1),
        default=40,
        help="of the quiet tenant on each path during each attack (default: 40)",
    )
    command.set_defaults(run=_neighbours, shown=("requests",), beside="usually")


def _setting(text: str) -> str:
    if not re.fullmatch(r"\w+\.\w+=.*", text):
        raise argparse.ArgumentTypeError("write it as section.key=value")
    return text


def _other_system(text: str) -> str:
    return _setting(text) if "=" in text else _postgres_or_checkout(text)


def _postgres_or_checkout(text: str) -> str:
    if text == POSTGRES:
        return text
    if not Path(text, "runtime", "node").is_dir():
        raise argparse.ArgumentTypeError("this is neither `postgres` nor a checkout of Torpor")
    checkout = Path(text).resolve()
    if not python_of(checkout).exists():
        raise argparse.ArgumentTypeError(f"run `make install` in {checkout} first")
    return str(checkout)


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


async def _followed(directory: Path, given: Any, console: Console) -> list[Figure]:
    return await followed(directory, given.writes, console)


async def _revert(directory: Path, given: Any, console: Console) -> list[Figure]:
    return await revert(directory, given.rows, console)


async def _copies(directory: Path, given: Any, console: Console) -> list[Figure]:
    return await copies(directory, given.megabytes, console)


async def _bucket(directory: Path, given: Any, _console: Console) -> list[Figure]:
    return await bucket.bucket(directory, given.case or bucket.CASES)


async def _large(directory: Path, given: Any, console: Console) -> list[Figure]:
    return await large(directory, given.megabytes, given.writes, given.settle, console)


async def _neighbours(directory: Path, given: Any, console: Console) -> list[Figure]:
    cases, paths = given.case or tuple(attacks.CASES), given.path or attacks.PATHS
    return await neighbours(directory, cases, paths, given.requests, console)


async def _scale(directory: Path, given: Any, console: Console) -> list[Figure]:
    given.operation = given.operation or scale.OPERATIONS
    options = scale.Options(given.operation, given.rate, given.seconds, given.settle)
    return await scale.scale(directory, given.tenants, options, console)


async def _fleet(directory: Path, given: Any, console: Console) -> list[Figure]:
    return await fleet(directory, given.databases, given.followers, console)


async def _deploy(directory: Path, given: Any, console: Console) -> list[Figure]:
    return await deploy(directory, given.tenants, given.compared, console)


async def _query(directory: Path, given: Any, console: Console) -> list[Figure]:
    return await query(directory, given.case or CASES, given.rounds, given.seconds, console)


async def _app(directory: Path, given: Any, console: Console) -> list[Figure]:
    return await app.app(
        directory,
        given.case or app.CASES,
        given.client or app.CLIENTS,
        given.against or [POSTGRES],
        turns=given.turns,
        scale=given.scale,
        places=given.place or pages.PLACES,
        kept=given.keep and given.keep.resolve(),
        console=console,
    )


async def _interfaces(directory: Path, given: Any, console: Console) -> list[Figure]:
    return await interfaces(directory, given.group or [*GROUPS], given.turns, console)


async def _tenants(directory: Path, given: Any, console: Console) -> list[Figure]:
    case = tenants.CASES[given.case]
    given.tenants, given.seconds = given.tenants or case.tenants, given.seconds or case.seconds
    given.warm_up = given.warm_up or case.warm_up
    load = tenants.Load(given.tenants, given.rate, given.seconds, given.warm_up)
    return await tenants.tenants(
        directory,
        case,
        load,
        given.set,
        given.against,
        kept=given.keep,
        console=console,
    )


def _failures(error: Exception) -> Iterator[Exception]:
    """Yield the benchmark's failures in this error, or nothing if it also contains other
    exceptions."""
    if isinstance(error, _FAILURES):
        yield error
    elif isinstance(error, ExceptionGroup):
        several = cast("ExceptionGroup[Exception]", error)
        if several.split(_FAILURES)[1] is None:
            for failure in several.exceptions:
                yield from _failures(failure)


if __name__ == "__main__":
    sys.exit(main())
