"""The options of ``python -m sim plan``, and the table that it prints. ``torpor plan`` runs this
command."""

from __future__ import annotations

import argparse
import json
import re
import sys
import textwrap
from collections.abc import Callable, Iterator
from math import ceil
from typing import Final

from attrs import asdict

from protocol.limits import REPLICA_COUNTS, SECOND, WHY_REPLICA_COUNTS
from sim.plan import needs
from sim.plan.needs import Needs
from sim.plan.trial import Load
from sim.scenario.scenario import MAX_NODES

MEASURED: Final = (
    "This is a simulation. Its costs were measured with rqlited 8.26.7 on a Linux machine with two "
    "cores, over loopback, with small databases and simple statements. Large databases, slow disks "
    "and long distances cost more, and Raft's log adds the last 10,000 writes to each replica. "
    "`python -m tests.bench lifecycle --rf 3` measures your own machine."
)
"""The note below every plan, which says under which conditions the simulator's costs were
measured."""
MAX_AWAKE: Final = 2_000
"""The largest number of awake databases that is accepted. More would take too long to simulate."""
MAX_WAKES: Final = 50
"""The largest number of wakes per second that is accepted. More would take too long to simulate."""

Units = dict[str, float]
"""The suffixes that an option's value may have → the factor by which each multiplies the number."""
COUNT: Final[Units] = {"": 1}
TIME: Final[Units] = {"s": SECOND, "m": 60 * SECOND, "h": 3600 * SECOND}
SHARE: Final[Units] = {"%": 0.01}
SIZE: Final[Units] = {"KiB": 2**10, "MiB": 2**20, "GiB": 2**30, "KB": 1e3, "MB": 1e6, "GB": 1e9}
OPTIONS: Final[dict[str, tuple[str, str, str, Units, str]]] = {
    "databases": ("100", "1", "20000", COUNT, "the number of databases"),
    "awake": ("10%", "0.01%", "100%", SHARE, "the share of databases awake in the busiest hour"),
    "queries": ("100/s", "0/s", "20000/s", {"/s": 1, "": 1}, "the query rate of all databases"),
    "writes": ("10%", "0%", "100%", SHARE, "the share of queries that write"),
    "size": ("10MiB", "0KiB", "1024GiB", SIZE, "the mean size of a database"),
    "visit": ("1m", "1s", "1h", TIME, "how long clients use a database after waking it"),
    "sleep-after": ("1m", "1s", "1h", TIME, "the setting database.hibernation_timeout"),
    "nodes": ("3", "1", str(MAX_NODES), COUNT, "the number of machines"),
    "replicas": (
        "",
        "1",
        str(MAX_NODES),
        COUNT,
        "the replicas of each database: 1, 3 or 5 (3, or 1 on fewer than three nodes)",
    ),
    "cores": ("2", "1", "256", COUNT, "the number of CPU cores of each machine"),
    "workers": ("1", "1", "64", COUNT, "the setting gateway.workers"),
}
"""Maps the name of each option to its default, minimum, maximum, units and help text."""


class PlanError(Exception):
    """The options describe a load that cannot be simulated. The message is meant for the user."""


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.description = "Simulate a load, and report what each machine needs."
    for name, (default, *_, text) in OPTIONS.items():
        explained = f"{text} ({default})".replace("%", "%%") if default else text
        parser.add_argument(f"--{name}", dest=name, default=default, metavar="X", help=explained)
    parser.add_argument("--json", action="store_true", help="print JSON instead of the table")


def _number(text: str, units: Units) -> float:
    """Parse a number with one of the suffixes in ``units``, such as ``10MiB``, and return it
    multiplied by that suffix's factor. Returns -1 if the text is invalid."""
    match = re.fullmatch(r"([0-9]+(?:\.[0-9]+)?)(.*)", text)
    if match is None or match[2] not in units or (units is COUNT and "." in text):
        return -1
    return float(match[1]) * units[match[2]]


def _load(options: dict[str, str]) -> Load:
    def value(name: str) -> float:
        _, least, most, units, _ = OPTIONS[name]
        number = _number(options[name], units)
        if not _number(least, units) <= number <= _number(most, units):
            raise PlanError(f"--{name}: expected {least} to {most}, got {options[name]!r}")
        return number

    options = options | {"replicas": options["replicas"] or ("3" if value("nodes") >= 3 else "1")}
    if _number(options["replicas"], COUNT) not in REPLICA_COUNTS:
        raise PlanError(f"--replicas: {WHY_REPLICA_COUNTS}")
    load = Load(
        awake=max(1, round(value("databases") * value("awake"))),
        writes=value("writes"),
        **{
            name.replace("-", "_"): ceil(value(name))
            for name in OPTIONS
            if name not in ("awake", "writes")
        },
    )
    if load.replicas > load.nodes:
        raise PlanError(f"--replicas {load.replicas} needs at least {load.replicas} --nodes")
    if load.awake > MAX_AWAKE:
        raise PlanError(
            f"--awake: at most {MAX_AWAKE} databases can be simulated, not {load.awake}"
        )
    if load.between_visits < SECOND // MAX_WAKES:
        raise PlanError(
            f"this load has more than {MAX_WAKES} wakes a second, which are too many to simulate; "
            "try a longer --sleep-after"
        )
    return load


def run(options: argparse.Namespace, echo: Callable[[str], None]) -> int:
    """Simulate the load and print the plan. Return the exit code, which is 0 even if the load does
    not fit. Raises :class:`PlanError` if the options are invalid or the load cannot be
    simulated."""
    load = _load(vars(options))
    if sys.stderr.isatty():
        sys.stderr.write("Simulating. A large load takes some minutes.\n")
    needs_by_case = needs.of(load)
    advice = list(needs.advice(load, needs_by_case))
    if options.json:
        cases = {name: asdict(needs) for name, needs in needs_by_case.items()}
        echo(json.dumps({"needs": cases, "advice": advice, "measured": MEASURED}, indent=2))
    else:
        echo(
            "\n".join([*_table(load, needs_by_case), "", *advice, "", textwrap.fill(MEASURED, 88)])
        )
    return 0


def _table(load: Load, needs_by_case: dict[str, Needs]) -> Iterator[str]:
    wakes = 60 * SECOND / load.between_visits
    yield f"Databases: {load.databases:,} with {_bytes(load.size)} each, {load.awake:,} awake."
    yield f"Queries: {load.queries:,} a second. Wakes: {wakes:,.1f} a minute."
    yield f"Nodes: {load.nodes}. Replicas of each database: {load.replicas}."
    yield ""
    columns = [
        {
            "": name,
            "The busiest node": "",
            "  memory": _bytes(needs.memory_bytes),
            "  cores": f"{needs.cores:.2f} of {load.cores}",
            "  disk": _bytes(needs.disk_bytes),
            "  awake replicas": f"{needs.awake_replicas:,}",
            "  not paused": f"{needs.running_replicas:,}",
            "  all replicas": f"{needs.replicas:,}",
            "Clients": "",
            "  wait for a wake, p50": _time(needs.wake_p50_ms),
            "  wait for a wake, p99": _time(needs.wake_p99_ms),
            "  wakes that were timed": f"{needs.wakes:,}",
            "  other queries, p50": _time(needs.query_p50_ms),
            "  other queries, p99": _time(needs.query_p99_ms),
            "  failed": f"{needs.failed:,} of {needs.queries:,}",
        }
        for name, needs in needs_by_case.items()
    ]
    for heading in columns[0]:
        yield (f"{heading:26}" + "".join(f"{column[heading]:>20}" for column in columns)).rstrip()


def _bytes(count: int) -> str:
    unit = next((unit for unit in ("GiB", "MiB") if count >= SIZE[unit]), "KiB")
    return f"{count / SIZE[unit]:,.{1 if unit == 'GiB' else 0}f} {unit}"


def _time(milliseconds: float | None) -> str:
    if milliseconds is None:
        return "-"
    return f"{milliseconds / 1000:.2f} s" if milliseconds >= 100 else f"{milliseconds:.1f} ms"
