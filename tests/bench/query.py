"""``python -m tests.bench query``: what requests cost, beside plain rqlited in the same run.

Torpor has three nodes with one worker each. The baseline is three rqlited without TLS or passwords,
which store rows. In each round of a case, the load goes to the baseline and then to each of
Torpor's dialects, so that all meet the same machine. A figure is the median of the rounds.

CPU time is that of all workers, sandboxes, relays and rqlited, including what they take when idle.

Two cases have no baseline. ``overload`` offers a worker twice the reads that it can serve, while a
quiet application sends a few. ``flood`` sends a thousand reads to a hibernating database."""

from __future__ import annotations

import json
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from statistics import median
from typing import Any, Final, Literal

import psutil
import trio
from attrs import Factory, frozen
from rich.console import Console

from runtime.node.rqlited import relay_server
from runtime.node.rqlited.binary import find_binary
from runtime.node.rqlited.preparation import Timers
from tests.bench.baseline import CREATE, Baseline, baseline_create, baseline_stop, baseline_write
from tests.bench.figures import BenchFailed, Figure, Objective
from tests.bench.load import NUMBER, ROWS, Result, Target, closed_loop, generate, open_loop
from tests.bench.measured import Measured, authorization, measured
from tests.launcher import APP, ELSE, Node

Work = Literal["read", "strong", "insert"]
Dialect = Literal["native", "hrana"]
Measure = Literal["rate", "latency", "cpu"]


@frozen
class Case:
    """A closed loop. ``objectives`` bound the ratio to the baseline."""

    work: Work
    clients: int
    objectives: dict[tuple[Dialect, Measure], Objective] = Factory(
        dict[tuple[Dialect, Measure], Objective]
    )
    forwarded: bool = False
    """The requests go to a follower, which forwards them to the leader."""


_READ_CPU: Final[dict[tuple[Dialect, Measure], Objective]] = {
    ("native", "cpu"): Objective(most=1.0, of="ratio"),
    ("hrana", "cpu"): Objective(most=1.1, of="ratio"),
}
COMPARED: Final = {
    "read-16": Case("read", 16, _READ_CPU),
    "forwarded-read-16": Case("read", 16, _READ_CPU, forwarded=True),
    "read-1": Case("read", 1, {("native", "latency"): Objective(most=2.0, of="ratio")}),
    "strong-read-16": Case("strong", 16, {("native", "rate"): Objective(least=1.2, of="ratio")}),
    "insert-16": Case("insert", 16, {("native", "rate"): Objective(least=1.0, of="ratio")}),
    "insert-64": Case("insert", 64, {("native", "rate"): Objective(least=1.2, of="ratio")}),
}
CASES: Final = (*COMPARED, "overload", "flood")

NODES: Final = 3
DATABASE: Final = "queried"
WARM_UP_S: Final = 0.5
OVERLOAD_CONNECTIONS: Final = 3_000
"""Three quarters of those that a worker accepts by default."""
QUIET_RATE: Final = 100
FLOOD: Final = 1_000
_WITHIN_S: Final = 60.0
_SELECT: Final = "SELECT id, value FROM bench WHERE id = ?"
_INSERT: Final = "INSERT INTO bench (value) VALUES (?)"
_FILL: Final = (
    f"WITH RECURSIVE ids(id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM ids WHERE id < {ROWS}) "
    "INSERT OR IGNORE INTO bench SELECT id, 'value ' || id FROM ids"
)
_VALUE: Final = f'"value {NUMBER}"'


@frozen
class _Round:
    """``cpu``: microseconds for each request, by kind of process."""

    result: Result
    cpu: dict[str, float]


async def query(
    directory: Path, cases: Sequence[str], rounds: int, seconds: int, console: Console
) -> list[Figure]:
    """Run some of :data:`CASES`, each for ``rounds`` of ``seconds``. Raises :class:`BenchFailed`."""
    figures: list[Figure] = []
    async with measured(directory, NODES, replicas=NODES, hibernation_timeout="0") as ours:
        await _create(ours.nodes[0], APP)
        plain, _ = await baseline_create(
            find_binary(), directory / "plain", Timers(), n=NODES, timeout_now=True
        )
        try:
            await baseline_write(plain, _FILL)
            for name in cases:
                with console.status(name):
                    if name == "overload":
                        figures += await _overload(ours, rounds, seconds)
                    elif name == "flood":
                        figures += await _flood(ours)
                    else:
                        figures += await _compare(name, ours, plain, rounds, seconds)
        finally:
            with trio.CancelScope(shield=True):
                await baseline_stop(plain)
    return figures


async def _create(node: Node, app: str) -> None:
    for sql in (CREATE, _FILL):
        await node.execute(DATABASE, sql, app=app)


async def _leader(ours: Measured) -> int:
    """The number of the node that leads the database. Raises :class:`BenchFailed`."""
    await ours.phase(DATABASE, "active", _WITHIN_S)
    for number, (view,) in enumerate(await ours.rpc_all("inspect", app=APP, name=DATABASE)):
        if view["leader"]:
            return number
    raise BenchFailed(f"{DATABASE} has no leader")


# Requests.


def _json(body: Any) -> str:
    """Encode a body, in which an argument ``0`` stands for the number of a row."""
    return json.dumps(body).replace("0]", f"{NUMBER}]")


def _plain(plain: Baseline, case: Case) -> Target:
    """The baseline's first member leads. With ``redirect``, a request fails if it no longer does."""
    url = f"http://127.0.0.1:{plain.addresses[1 if case.forwarded else 0][0]}/db"
    redirect = "" if case.forwarded else "&redirect"
    if case.work == "insert":
        return Target(f"{url}/execute?{redirect}", _json([[_INSERT, 0]]), "", "rows_affected")
    level = "strong" if case.work == "strong" else "weak"
    return Target(f"{url}/query?level={level}{redirect}", _json([[_SELECT, 0]]), "", _VALUE)


def _native(node: Node, work: Work, app: str = APP) -> Target:
    url, key = f"{node.gateway}/v1/database", authorization(node, app)
    if work == "insert":
        body = {"database": DATABASE, "sql": _INSERT, "args": [0]}
        return Target(f"{url}/exec", _json(body), key, "rows_affected")
    body = {"database": DATABASE, "sql": _SELECT, "args": [0], "format": "rows", "wake": True}
    body["consistency"] = "strong" if work == "strong" else "weak"
    return Target(f"{url}/query", _json(body), key, _VALUE)


def _hrana(node: Node, work: Work) -> Target:
    sql, expected = (_INSERT, '"affected_row_count":1') if work == "insert" else (_SELECT, _VALUE)
    statement = {"sql": sql, "args": [{"type": "integer", "value": NUMBER}]}
    body = {"baton": None, "requests": [{"type": "execute", "stmt": statement}, {"type": "close"}]}
    url = f"{node.gateway}/db/{DATABASE}/v2/pipeline"
    return Target(url, json.dumps(body), authorization(node), expected)


# CPU time.


def _kind(process: psutil.Process) -> str:
    if process.name() == "rqlited":
        return "rqlited"
    command = process.cmdline()
    if relay_server.__name__ in command:
        return "relay"
    return "worker" if "runtime.gateway.worker" in command else "sandbox"


def _cpu_seconds(processes: Iterable[psutil.Process]) -> dict[tuple[str, int], float]:
    """The CPU time of each process so far, by its kind and id."""
    seconds: dict[tuple[str, int], float] = {}
    for process in processes:
        with suppress(psutil.Error, OSError):  # It has exited.
            # This is Linux's clock_getcpuclockid. The times in /proc have steps of 10 ms.
            seconds[_kind(process), process.pid] = time.clock_gettime((~process.pid << 3) | 2)
    return seconds


async def _round(
    target: Target, processes: Callable[[], list[psutil.Process]], clients: int, seconds: float
) -> _Round:
    before = _cpu_seconds(processes())
    result = await generate(closed_loop, target, clients, seconds)
    cpu: dict[str, float] = defaultdict(float)
    for (kind, pid), after in _cpu_seconds(processes()).items():
        cpu[kind] += (after - before.get((kind, pid), 0.0)) * 1e6 / len(result.latencies)
    return _Round(result, cpu)


# The cases.


async def _compare(
    name: str, ours: Measured, plain: Baseline, rounds: int, seconds: int
) -> list[Figure]:
    def our_processes() -> list[psutil.Process]:
        nodes = [psutil.Process(node.pid) for node in ours.nodes]
        return [process for node in nodes for process in node.children(recursive=True)]

    def plain_processes() -> list[psutil.Process]:
        return [psutil.Process(process.pid) for process in plain.processes]

    case = COMPARED[name]
    # Hrana has no strong reads.
    dialects: list[Dialect] = ["native"] if case.work == "strong" else ["native", "hrana"]
    baseline: list[_Round] = []
    measurements: dict[Dialect, list[_Round]] = {dialect: [] for dialect in dialects}
    for duration in [WARM_UP_S, *[seconds] * rounds]:
        baseline.append(await _round(_plain(plain, case), plain_processes, case.clients, duration))
        leader = await _leader(ours)
        node = ours.nodes[leader - 1 if case.forwarded else leader]
        for dialect in dialects:
            target = (_native if dialect == "native" else _hrana)(node, case.work)
            measurements[dialect].append(
                await _round(target, our_processes, case.clients, duration)
            )
    return [
        figure
        for dialect in dialects
        for figure in _figures(name, dialect, measurements[dialect][1:], baseline[1:])
    ]


def _figures(name: str, dialect: Dialect, ours: list[_Round], plain: list[_Round]) -> list[Figure]:
    def medians(of: Callable[[_Round], float]) -> tuple[float, float]:
        return median(map(of, ours)), median(map(of, plain))

    def figure(measure: Measure, unit: str, of: Callable[[_Round], float], note: str) -> Figure:
        value, beside = medians(of)
        objective = COMPARED[name].objectives.get((dialect, measure))
        return Figure(f"{name}_{dialect}_{measure}", value, unit, beside, objective, note)

    rates = sorted(run.result.rate for run in ours)
    shares = medians(lambda run: run.result.cpu_share)
    spread = f"{rates[0]:,.0f} to {rates[-1]:,.0f}"
    generator = f"the generator takes {shares[0]:.0%} of a core, beside {shares[1]:.0%}"
    tails = medians(lambda run: run.result.p99)
    p99 = f"p99 {tails[0]:.2f} ms, beside {tails[1]:.2f} ms"
    kinds = ", ".join(
        f"{kind} {median(run.cpu[kind] for run in ours):.0f}" for kind in sorted(ours[0].cpu)
    )
    return [
        figure("rate", "/s", lambda run: run.result.rate, f"{spread}; {generator}"),
        figure("latency", "ms", lambda run: run.result.median, p99),
        figure("cpu", "µs", lambda run: sum(run.cpu.values()), kinds),
    ]


async def _overload(ours: Measured, rounds: int, seconds: int) -> list[Figure]:
    """Each round measures the quiet application alone, then the worker's capacity with 16 clients,
    and then both applications with twice that rate."""
    node = ours.nodes[await _leader(ours)]
    await _create(node, ELSE)
    loud, quiet = _native(node, "read"), _native(node, "read", ELSE)
    alone: list[Result] = []
    capacities: list[float] = []
    overloaded: list[Result] = []
    disturbed: list[Result] = []

    async def send_quietly(results: list[Result]) -> None:
        results.append(await generate(open_loop, quiet, QUIET_RATE, QUIET_RATE, seconds, False))

    async def disturb() -> None:
        await trio.sleep(seconds / 2)  # The other generator connects, and the queue builds up.
        await send_quietly(disturbed)

    async with trio.open_nursery() as nursery:  # This also starts both generators.
        for target in (loud, quiet):
            nursery.start_soon(generate, closed_loop, target, 16, WARM_UP_S)
    for _ in range(rounds):
        await send_quietly(alone)
        capacities.append((await generate(closed_loop, loud, 16, seconds)).rate)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(disturb)
            offered = 2 * capacities[-1]
            overloaded.append(
                await generate(open_loop, loud, offered, OVERLOAD_CONNECTIONS, 2 * seconds, True)
            )

    def loud_median(of: Callable[[Result], float]) -> float:
        return median(map(of, overloaded))

    outcomes = (
        f"beside is the capacity; {loud_median(lambda run: run.rejected / run.seconds):,.0f}/s are "
        f"rejected, {loud_median(lambda run: run.unsent / run.seconds):,.0f}/s find no connection; "
        f"the generator takes {loud_median(lambda run: run.cpu_share):.0%} of a core"
    )
    return [
        Figure(
            "overload_rate",
            loud_median(lambda run: run.rate),
            "/s",
            median(capacities),
            Objective(least=0.8, of="ratio"),
            outcomes,
        ),
        Figure(
            "overload_latency",
            loud_median(lambda run: run.median),
            "ms",
            note=f"p99 {loud_median(lambda run: run.p99):,.0f} ms",
        ),
        Figure(
            "overload_quiet_p99",
            median(run.p99 for run in disturbed),
            "ms",
            median(run.p99 for run in alone),
            Objective(most=3, of="ratio"),
            f"beside is an idle worker; median {median(run.median for run in disturbed):.2f} ms, "
            f"beside {median(run.median for run in alone):.2f} ms",
        ),
    ]


async def _flood(ours: Measured) -> list[Figure]:
    """A thousand reads wake a database once."""
    await ours.put_to_sleep(DATABASE, _WITHIN_S)
    before = await _intents(ours)
    result = await generate(closed_loop, _native(ours.nodes[0], "read"), FLOOD, 0)
    wakes = await _intents(ours) - before
    first, last = min(result.latencies), max(result.latencies)
    spread = f"{FLOOD} at once: the first {first:.0f}, the last {last:.0f} ms"
    once = Objective(most=1, binding=True)
    return [
        Figure("flooded_wake", result.median, "ms", note=spread),
        Figure("wakes_by_a_flood", wakes, "", objective=once, note="intents broadcast"),
    ]


async def _intents(ours: Measured) -> int:
    return sum(
        status["sent"]["broadcast"].get("WakeIntent", 0) for status in await ours.rpc_all("status")
    )
