"""``python -m tests.bench tenants``: three nodes at default settings, and many tenants.

    zipf      cores, memory, failures and latency of full nodes, while few of the tenants are busy
    awake     the same while every tenant has a slot and is awake
    pages     an ORM's page for a busy, a hibernating and a quiet tenant, and a busy tenant's reads
    rest      the CPU time of awake databases that nobody uses, against that of none
    overload  the goodput at 0.5, 1, 2 and 4 times the measured capacity, and the time to recover
    burst     hibernating tenants, and then all awake ones, are written at once; a node is killed

The same work can run beside it on other settings, on another checkout or on PostgreSQL
(:mod:`tests.bench.systems`). Both systems then run at once, and get their load in turns of a few
seconds, because a machine's speed changes within a run. Each run of Torpor ends with a check that
every acknowledged write is there."""

from __future__ import annotations

import itertools
import math
import os
import statistics
import time
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Final

import trio
from attrs import evolve, frozen
from rich.console import Console

from tests.bench import postgres, systems, traffic
from tests.bench.figures import BenchFailed, Figure, Objective
from tests.bench.systems import NONE_LOST, POSTGRES, Run
from tests.bench.traffic import GATEWAYS, Request, Response, between, percentile

NO_FAILURE: Final = Objective(most=0)
AT_REST: Final = Objective(most=1.3)
AFTER_QUIET: Final = Objective(most=1.3)
RECOVERY: Final = Objective(most=10)
LAST_FAILURE: Final = Objective(most=20, binding=True)
GOODPUT: Final = Objective(least=0.8, binding=True)
WAKES: Final = Objective(least=1, binding=True)
BUSY_READS: Final = Objective(least=95, binding=True)
"""These four bind, because the load is relative to the capacity of the machine."""
ALL_SERVED: Final = Objective(most=0, binding=True)
BACK_AT_REST: Final = Objective(most=1.5, binding=True)
WRITTEN_AGAIN: Final = Objective(most=30, binding=True)
_SLEEPERS: Final = 22
_REST_S: Final = 10.0
"""The CPU time at rest is measured for this long, which covers one heartbeat."""
_MULTIPLES: Final = (0.5, 1, 2, 4)
_BUSIEST: Final = 10
_CAPACITY_USERS: Final = 8
"""So many users measure the capacity. Each waits for its response, so no queue can build up."""
_MAX_RATE: Final = 3_000
"""The measurement of the capacity has so many requests for each of its seconds."""
QUIET_S: Final = 3.0
"""The time between two pages of a quiet tenant."""
_BUSY_PAGES: Final = 25
_BUSY_READS: Final = 1_000
"""How many pages and reads a busy tenant sends for each of ``--seconds``."""
_READERS: Final = 16
_SETTLE_S: Final = 5.0
"""How long the nodes get to finish their starts and wakes, before they count as being at rest."""
TURN_S: Final = 5.0
"""How long one of two systems gets its load, before it is the turn of the other."""
_DOUBLED_TIMEOUT: Final = "database.hibernation_timeout=120s"
"""A system that takes turns gets its load for half of the time. With the default timeout, half as
many tenants would be awake."""

Start = Callable[[Path, int], AbstractAsyncContextManager[Run]]
"""Starts a system in a directory, with a number of tenants."""


@frozen
class Load:
    """The options of the command line. Rates are requests a second, and times are seconds."""

    tenants: int
    rate: int
    seconds: int
    warm_up: int
    turn: float = math.inf
    """The length of a turn. A system that runs alone has only one."""

    def turns(self, seconds: float) -> list[tuple[float, float]]:
        """Divide so many seconds into turns, and return the start and the end of each."""
        starts = [0.0, *(n * self.turn for n in range(1, math.ceil(seconds / self.turn)))]
        return list(itertools.pairwise([*starts, seconds]))


def failures(name: str, responses: Sequence[Response], objective: Objective | None) -> Figure:
    """Count the failed requests, in all and by their type."""
    types = Counter(response.failure for response in responses if response.failure)
    note = ", ".join([f"of {len(responses)}", *(f"{n} {kind}" for kind, n in types.most_common())])
    details = {"requests": len(responses), "types": dict(types)}
    return Figure(name, types.total(), "", None, objective, note, details)


def latencies(responses: Sequence[Response]) -> list[Figure]:
    """Return p50 and p99 of the reads and of the writes that were served, if there are any."""
    return [
        Figure(
            f"{kind}_p{percent}",
            percentile([response.ms for response in served], percent / 100),
            "ms",
        )
        for kind, served in _served(responses).items()
        for percent in (50, 99)
    ]


def _served(responses: Sequence[Response]) -> dict[str, list[Response]]:
    by_kind = defaultdict[str, list[Response]](list)
    for response in responses:
        if not response.failure:
            by_kind["write" if response.request.row else "read"].append(response)
    return dict(sorted(by_kind.items()))


def compared(figures: Sequence[Figure], others: Sequence[Figure]) -> list[Figure]:
    """Put the value of the same name beside each figure. The writes that either run has lost count,
    because only the figure's own value decides the exit code."""
    values = {other.name: other.value for other in others}
    return [
        evolve(figure, value=figure.value + values[figure.name], note="in both systems")
        if figure.objective == NONE_LOST and figure.name in values
        else evolve(figure, beside=values.get(figure.name))
        for figure in figures
    ]


# The cases.


def _soon(lead: float = 1) -> float:
    """Return a time by which the generator will have received its requests."""
    return time.monotonic() + lead


async def _zipf(run: Run, load: Load) -> list[Figure]:
    end = load.warm_up + load.seconds
    requests = traffic.zipf_schedule(load.tenants, [(load.rate, end)])
    responses: list[Response] = []
    cores: list[float] = []
    cpu_at_start: list[float] = []
    footprint: list[Figure] = []

    async def observe(begins: float, start: float, stop: float) -> None:
        await trio.sleep(max(0, begins + start - time.monotonic()))
        if not cpu_at_start:
            cpu_at_start.append(systems.cpu_seconds(run.pids))
        cores.append(await run.cores(stop - start))
        if stop == end:
            in_all = (systems.cpu_seconds(run.pids) - cpu_at_start[0]) / load.seconds
            if len(cores) > 1:
                note = "the mean, with the work between the turns"
                footprint.append(Figure("cores_in_all", in_all, "", note=note))
            footprint.extend(run.footprint())

    for start, stop in load.turns(end):
        async with run.turn, trio.open_nursery() as nursery:
            # The schedule stands still between two turns.
            begins = _soon(1 if start == 0 else 0.2) - start
            if stop > load.warm_up:
                nursery.start_soon(observe, begins, max(start, load.warm_up), stop)
            due = [request for request in requests if start <= request.at < stop]
            responses += await run.send(due, begins)
    counted = between(responses, load.warm_up, end)
    return [
        Figure("cores", statistics.median(cores), "", note="of all three nodes"),
        *footprint,
        failures("failures", counted, NO_FAILURE),
        failures("failures_in_warm_up", between(responses, 0, load.warm_up), None),
        *latencies(counted),
    ]


async def _awake(run: Run, load: Load) -> list[Figure]:
    async with run.turn:
        await run.wake(load.tenants)
    return await _zipf(run, load)


async def _cores_at_rest(run: Run, load: Load) -> float:
    async with run.turn:
        await trio.sleep(_SETTLE_S)
    cores: list[float] = []
    for start, stop in load.turns(load.seconds):
        async with run.turn:
            cores.append(await run.cores(stop - start))
    return statistics.median(cores)


async def _rest(run: Run, load: Load) -> list[Figure]:
    without = await _cores_at_rest(run, load)
    async with run.turn:
        await run.wake(load.tenants)
    cores = await _cores_at_rest(run, load)
    return [
        Figure("cpu_with_none_awake", 100 * without, "%", note="of a core, for all three nodes"),
        Figure("cpu_at_rest", 100 * cores, "%"),
        Figure("at_rest_to_none", cores / without, "", None, AT_REST),
        *run.footprint(),
    ]


async def _pages(run: Run, load: Load) -> list[Figure]:
    """The first tenant is the busy one. The others get their first page while they hibernate, and
    then one every :data:`QUIET_S`."""
    rows, others = itertools.count(1), range(2, load.tenants + 1)
    if not others:
        raise BenchFailed("this case needs at least two tenants")

    def page(tenant: int, at: float = 0) -> Request:
        row = next(rows)
        return Request(at, tenant, row % GATEWAYS, row, page=True)

    async with run.turn:
        # These pages wake the busy tenant and start its sandboxes.
        await run.send_in_turn([page(1) for _ in range(3 * GATEWAYS)])
    busy: list[Response] = []
    reads: list[Response] = []
    for _ in range(load.seconds):
        async with run.turn:
            busy += await run.send_in_turn([page(1) for _ in range(_BUSY_PAGES)])
            requests = [Request(0, 1, number % GATEWAYS) for number in range(_BUSY_READS)]
            reads += await run.send_in_turn(requests, _READERS)
    # These pages share one turn, because the time between two of them is what is measured.
    async with run.turn:
        first = await run.send_in_turn([page(tenant) for tenant in others])
        await trio.sleep(QUIET_S - 1)
        visits = [*others] * max(1, round(load.seconds / QUIET_S))
        requests = [page(tenant, QUIET_S * n / len(others)) for n, tenant in enumerate(visits)]
        quiet = await run.send(requests, _soon())
    busy_ms, quiet_ms = _median_ms(busy), _median_ms(quiet)
    return [
        Figure("busy_page", busy_ms, "ms"),
        Figure("busy_read", _median_ms(reads), "ms", note=f"{_READERS} clients"),
        Figure("first_page", _median_ms(first), "ms", note="of a hibernating tenant"),
        Figure("quiet_page", quiet_ms, "ms", note=f"after {QUIET_S:g} s"),
        Figure("quiet_to_busy", quiet_ms / busy_ms, "", None, AFTER_QUIET),
        failures("failures", [*busy, *reads, *first, *quiet], NO_FAILURE),
    ]


def _median_ms(responses: Sequence[Response]) -> float:
    """The generator's timer is up to a millisecond late, which would bring all ratios nearer to 1.
    So these times count from when a request was sent."""
    served = [response.ms - response.late_ms for response in responses if not response.failure]
    if not served:
        raise BenchFailed(f"all requests failed, the first with {responses[0].failure}")
    return statistics.median(served)


async def _capacity(run: Run, load: Load) -> tuple[float, int]:
    """Return the goodput of users who send without a pause, and how many requests they have sent.
    Raises :class:`BenchFailed`."""
    requests = traffic.zipf_schedule(load.tenants, [(_MAX_RATE, load.warm_up)])
    sent = len(await run.send_in_turn(requests, _CAPACITY_USERS, load.warm_up))
    requests = traffic.zipf_schedule(load.tenants, [(_MAX_RATE, load.seconds)], after=sent)
    responses = await run.send_in_turn(requests, _CAPACITY_USERS, load.seconds)
    if not (good := sum(response.is_good for response in responses)):
        raise BenchFailed(f"nothing was served in time: {failures('', responses, None).note}")
    seconds = sum(response.ms for response in responses) / 1e3 / _CAPACITY_USERS
    return good / seconds, sent + len(responses)


def phase_figures(
    responses: Sequence[Response], multiple: float, capacity: float, seconds: float
) -> list[Figure]:
    """Return the figures of a phase that has offered a multiple of the capacity."""
    goodput = sum(response.is_good for response in responses) / seconds
    note = f"of the capacity: {goodput:.1f} of {len(responses) / seconds:.1f} a second"
    reads = [it for it in responses if it.request.tenant <= _BUSIEST and not it.request.row]
    percent = 100 * sum(read.is_good for read in reads) / max(1, len(reads))
    objective = GOODPUT if multiple > 1 else None
    return [
        Figure(f"goodput_at_{multiple:g}x", goodput / capacity, "", None, objective, note),
        Figure(f"busy_reads_at_{multiple:g}x", percent, "%", None, BUSY_READS),
        failures(f"failures_at_{multiple:g}x", responses, None),
    ]


async def _overload(run: Run, load: Load) -> list[Figure]:
    """An overloaded node is not sick, so it has to keep its leaders and stay in the load balancer."""
    figures: list[Figure] = []
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run.poll_readiness)
        figures += await _offer_multiples(run, load)
        nursery.cancel_scope.cancel()
    return [*figures, *run.health()]


async def _offer_multiples(run: Run, load: Load) -> list[Figure]:
    """Offer each multiple of the capacity without a pause, and then the lowest one again."""
    capacity, sent = await _capacity(run, load)
    phases = [(multiple * capacity, load.seconds) for multiple in (*_MULTIPLES, _MULTIPLES[0])]
    requests = traffic.zipf_schedule(load.tenants, phases, after=sent)
    begins = _soon()
    observed = defaultdict[float, list[Figure]](list)

    async def observe() -> None:
        await trio.sleep(max(0, begins - time.monotonic()))
        for number, multiple in enumerate(_MULTIPLES, 1):
            earlier = run.wakes()
            cores = await run.cores(max(0, begins + number * load.seconds - time.monotonic()))
            observed[multiple].append(Figure(f"cores_at_{multiple:g}x", cores, ""))
            if earlier is not None:
                name = f"wakes_at_{multiple:g}x"
                wakes = (run.wakes() or 0) - earlier
                observed[multiple].append(Figure(name, wakes, "", None, WAKES, "of replicas"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(observe)
        responses = await run.send(requests, begins)
    *of_phases, after = (
        between(responses, number * load.seconds, (number + 1) * load.seconds)
        for number in range(len(phases))
    )
    figures = [Figure("capacity", capacity, "/s", note=f"with {_CAPACITY_USERS} users")]
    for multiple, of_phase in zip(_MULTIPLES, of_phases, strict=True):
        figures += [*phase_figures(of_phase, multiple, capacity, load.seconds), *observed[multiple]]
    if all(response.failure for response in of_phases[0]):
        raise BenchFailed("no request was served at half of the capacity")
    ended = len(_MULTIPLES) * load.seconds
    last_failure = max((it.request.at - ended for it in after if it.failure), default=0)
    recovery = traffic.recovery(of_phases[0], after, ended)
    note = "not recovered when the run ended" if recovery >= load.seconds else ""
    return [
        *figures,
        failures("failures_after", after, None),
        Figure("last_failure", last_failure, "s", None, LAST_FAILURE, "after the overload"),
        Figure("recovery", recovery, "s", None, RECOVERY, note, {"recovered": not note}),
    ]


async def _burst(run: Run, load: Load) -> list[Figure]:
    """Each tenant has a user who writes without a pause. The second time, the third node is killed
    after a third of the time, and the users avoid its gateway."""
    if not isinstance(run, systems.TorporRun):
        raise BenchFailed("this case measures only Torpor")
    rows = itertools.count(1)

    def writes(count: int, gateways: int) -> list[Request]:
        return [Request(0, 1 + n % load.tenants, n % gateways, next(rows)) for n in range(count)]

    sleepers = await run.send(writes(_SLEEPERS, 1), _soon())
    figures = [failures("failures_of_sleepers", sleepers, ALL_SERVED)]
    await run.wake(load.tenants)
    await trio.sleep(_SETTLE_S)
    at_rest = await run.cores(_REST_S)
    for name, gateways in (("burst", GATEWAYS), ("kill", GATEWAYS - 1)):
        requests = writes(_MAX_RATE * load.seconds, gateways)
        ends = time.monotonic() + load.seconds
        async with trio.open_nursery() as nursery:
            if gateways < GATEWAYS:
                nursery.start_soon(run.kill_last_node, load.seconds / 3)
            responses = await run.send_in_turn(requests, load.tenants, load.seconds)
        await trio.sleep(max(0, ends + _SETTLE_S - time.monotonic()))
        cores = await run.cores(_REST_S)
        after = await run.send_in_turn(writes(load.tenants, gateways), _CAPACITY_USERS)
        goodput = sum(response.is_good for response in responses) / load.seconds
        figures += [
            Figure(f"goodput_in_{name}", goodput, "/s"),
            failures(f"failures_in_{name}", responses, None),
            Figure(f"cpu_after_{name}", cores / at_rest, "", None, BACK_AT_REST, "of that before"),
            failures(f"failures_after_{name}", after, ALL_SERVED),
            Figure(f"written_after_{name}", time.monotonic() - ends, "s", None, WRITTEN_AGAIN),
        ]
    return figures


@frozen
class Case:
    """What to measure, with its default numbers of tenants and seconds, and its own settings."""

    measure: Callable[[Run, Load], Awaitable[list[Figure]]]
    tenants: int
    seconds: int
    warm_up: int = 30
    settings: tuple[str, ...] = ()
    takes_turns: bool = True
    """False if a pause would let the system recover from what is measured. Two systems then run one
    after the other."""


_STAY_AWAKE: Final = "database.hibernation_timeout=1h"
_ALL_AWAKE: Final = (_STAY_AWAKE, "database.max_databases=300")
CASES: Final[Mapping[str, Case]] = {
    # The warm-up fills the nodes, and outlasts the first hibernation timeouts.
    "zipf": Case(_zipf, 1_000, 50, warm_up=90),
    "awake": Case(_awake, 150, 24, 8, _ALL_AWAKE),
    "pages": Case(_pages, 25, 6),
    "rest": Case(_rest, 100, 15, settings=(_STAY_AWAKE,)),
    "overload": Case(_overload, 1_000, 60, warm_up=90, takes_turns=False),
    "burst": Case(_burst, 150, 30, settings=_ALL_AWAKE, takes_turns=False),
}


async def tenants(
    directory: Path,
    case: Case,
    load: Load,
    settings: Sequence[str],
    against: Sequence[str],
    *,
    kept: Path | None,
    console: Console,
) -> list[Figure]:
    """Measure one case. Raises :class:`BenchFailed`.

    Args:
        directory: Gets the nodes' directories.
        case: One of :data:`CASES`.
        load: Its size.
        settings: Settings of all nodes, each as ``section.key=value``.
        against: Describes a second system, whose figures stand beside those of the first. It is
            :data:`POSTGRES`, or has further settings and the path of another checkout.
        kept: Where the prepared cluster is, or is to be kept. The default is in ``directory``.
        console: Shows the progress.
    """
    alternating = bool(against) and case.takes_turns
    if alternating:
        load = evolve(load, turn=TURN_S)
    settings = [*([_DOUBLED_TIMEOUT] if alternating else []), *case.settings, *settings]
    ours = partial(
        systems.started_torpor,
        checkout=systems.HERE,
        prepared=kept or directory / "prepared",
        settings=settings,
    )
    starts: dict[str, Start] = {"measured": ours}
    if POSTGRES in against:
        postgres.programs()  # If it is missing, say so before the first run.
        starts["against"] = systems.started_postgres
    elif against:
        further = [word for word in against if "=" in word]
        other = partial(ours, settings=[*settings, *further], prepared=directory / "other")
        for checkout in set(against).difference(further):
            other = partial(other, checkout=Path(checkout))
        starts["against"] = other
    found: dict[str, list[Figure]] = {}
    for names in [list(starts)] if alternating else [[name] for name in starts]:
        with console.status(f"{load.tenants} tenants: {' and '.join(names)}"):
            found |= await _measure(directory, case, load, {name: starts[name] for name in names})
    return compared(found["measured"], found.get("against", []))


async def _measure(
    directory: Path, case: Case, load: Load, starts: Mapping[str, Start]
) -> dict[str, list[Figure]]:
    """Start these systems, let them take turns, and return the figures of each."""
    runs: dict[str, Run] = {}
    found: dict[str, list[Figure]] = {}
    turn = trio.Lock()

    async def measure(name: str) -> None:
        found[name] = await case.measure(runs[name], load)

    async with AsyncExitStack() as stack:
        for name, start in starts.items():
            runs[name] = await stack.enter_async_context(start(directory / name, load.tenants))
            runs[name].turn = turn
            await runs[name].send([], 0)  # This starts the generator's process.
        async with trio.open_nursery() as nursery:
            for name in runs:
                nursery.start_soon(measure, name)
        machine = Figure("load_average", os.getloadavg()[0], "", note="of the machine")
        return {name: [*found[name], *await run.checks(), machine] for name, run in runs.items()}
