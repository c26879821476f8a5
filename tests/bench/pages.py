"""The cases of ``python -m tests.bench app`` that show what the page cache gains and costs.

    cache     the page of 30 reads: warm, with a tenth of writes, cold, with only misses, and of a
              hibernating tenant; and a write beside a constant reader
    wagtail   four pages of Wagtail's admin (:mod:`tests.bench.wagtail_admin`)

Each runs on this machine, and with half a millisecond added to each round trip between program and
server. Beside the other systems it runs on the same nodes with ``cache=off``. A program rests before
each page, so that no page inherits a lease."""

from __future__ import annotations

import statistics
import sys
from collections import defaultdict
from collections.abc import Sequence
from contextlib import AsyncExitStack, closing
from pathlib import Path
from typing import Any, Final

from attrs import evolve

from tests.bench import systems
from tests.bench.figures import Figure, Objective
from tests.bench.measured import Measured
from tests.bench.programs import (
    OURS,
    SQLITE,
    UNCACHED,
    Program,
    System,
    in_turn,
    start_program,
    start_programs,
)
from tests.bench.systems import HERE, POSTGRES
from tests.client.relay import Relay
from torpor import AsyncClient

CLIENTS: Final = ("dbapi", "django", "sqlalchemy")
WAGTAIL_PAGES: Final = {
    "home": "/admin/",
    "folder": "/admin/pages/2/",
    "page_history": "/admin/pages/7/history/",
    "site_history": "/admin/reports/site-history/",
}
SLEEPER: Final = "sleeper"
"""The name of the hibernating tenant."""
NETWORK: Final = "network"
_DELAY_S: Final = 0.00017
"""With the relay's own time, this adds about half a millisecond to a round trip."""

_REQUESTS: Final = {"page": 4, "page_with_writes": 4, "cold_page": 16}
_RATIOS: Final = {
    ("page", NETWORK, POSTGRES): 0.5,
    ("page_with_writes", NETWORK, POSTGRES): 0.5,
    ("wagtail", NETWORK, POSTGRES): 1.0,
    ("cold_page", "local", UNCACHED): 1.0,
    ("cold_page", NETWORK, UNCACHED): 1.0,
    ("missing_page", "local", UNCACHED): 1.2,
    ("missing_page", NETWORK, UNCACHED): 1.2,
}
"""The targets: the most requests of a work, and its most time beside another system."""
_WRITE_DELAY: Final = Objective(most=6)


def variants(stack: AsyncExitStack, compared: Sequence[System]) -> dict[str, list[System]]:
    """Return the systems for this machine and for the network, including ours without its cache."""

    def relayed(place: str) -> str:
        relay = Relay(int(place.rpartition(":")[2]), _DELAY_S)
        return stack.enter_context(closing(relay)).host

    (ours,) = (system for system in compared if system.name == OURS)
    local = [*compared, evolve(ours, name=UNCACHED, options="cache=off")]
    remote = [
        evolve(system, places=[*map(relayed, system.places)])
        for system in local
        if system.kind != SQLITE
    ]
    return {"local": local, NETWORK: remote}


async def _medians(
    programs: dict[str, Program], turns: int, **request: object
) -> dict[str, dict[str, float]]:
    """Send a request to each program in so many turns, and return the medians of its answers."""
    answers = defaultdict[str, list[dict[str, float]]](list)
    for turn in range(turns):
        for name, program in in_turn(programs, turn):
            answers[name].append(await program.request(**request))
    return {
        name: {member: statistics.median(answer[member] for answer in own) for member in own[0]}
        for name, own in answers.items()
    }


def _figures(
    name: str, work: str, where: str, medians: dict[str, dict[str, float]]
) -> list[Figure]:
    ours = medians[OURS]
    most_requests = _REQUESTS.get(work)
    objective = None if most_requests is None else Objective(most=most_requests)
    uncached = medians[UNCACHED]["requests"]
    figures = [Figure(f"{name}_{where}_requests", ours["requests"], "", uncached, objective)]
    for other, theirs in medians.items():
        most = _RATIOS.get((work, where, other))
        objective = None if most is None else Objective(most=most, of="ratio")
        if other != OURS:
            label = f"{name}_{where}_beside_{other}"
            figures.append(Figure(label, ours["ms"], "ms", theirs["ms"], objective))
    return figures


async def cache(
    by_place: dict[str, list[System]], clients: Sequence[str], turns: int, seconds: float
) -> list[Figure]:
    """Measure the case ``cache``, in so many turns of ``seconds``. The databases ``shop`` and
    :data:`SLEEPER` must exist. Raises :class:`BenchFailed`."""
    figures: list[Figure] = []
    for where, compared in by_place.items():
        ours = [system for system in compared if system.name in (OURS, UNCACHED)]
        for client in clients:
            works = ["page", "page_with_writes", "cold_page"]
            works += ["missing_page"] if client == "dbapi" else []
            async with AsyncExitStack() as stack:
                programs = await start_programs(stack, compared, client, "shop")
                for work in works:
                    await _medians(programs, 1, work=work, seconds=0)
                    medians = await _medians(programs, turns, work=work, seconds=seconds)
                    figures += _figures(f"{client}_{work}", work, where, medians)
        figures += await _sleeping(ours, where, turns, seconds)
        figures.append(await _write_beside_a_reader(ours, where, turns, seconds))
    return figures


async def _sleeping(ours: list[System], where: str, turns: int, seconds: float) -> list[Figure]:
    nodes = [*ours[0].nodes]
    async with AsyncExitStack() as stack:
        measured = Measured(nodes, await stack.enter_async_context(nodes[0].client()))
        if where != NETWORK:
            await measured.put_to_sleep(SLEEPER, systems.WITHIN, sealed=True)
        programs = await start_programs(stack, ours, "dbapi", SLEEPER)
        await _medians(programs, 1, work="sleeping_page", seconds=0)
        medians = await _medians(programs, turns, work="sleeping_page", seconds=seconds)
        await measured.phase(SLEEPER, "hibernating", systems.WITHIN)
    return _figures("dbapi_sleeping_page", "sleeping_page", where, medians)


async def _write_beside_a_reader(
    ours: list[System], where: str, turns: int, seconds: float
) -> Figure:
    """The reader and the writer are two programs, so the writer has to wait for each lease."""
    times = defaultdict[str, list[float]](list)
    async with AsyncExitStack() as stack:
        readers = await start_programs(stack, ours, "dbapi", "shop")
        writer = await stack.enter_async_context(start_program(ours[-1], "dbapi", "shop"))
        for turn in range(turns):
            for name, reader in in_turn(readers, turn):
                await reader.request(reads=True)
                times[name].append((await writer.request(work="write", seconds=seconds))["ms"])
                await reader.request(reads=False)
    cached, uncached = (statistics.median(times[name]) for name in (OURS, UNCACHED))
    note = f"{cached:.1f} ms beside a reader with the cache, and {uncached:.1f} beside one without"
    return Figure(f"write_delay_{where}", cached - uncached, "ms", None, _WRITE_DELAY, note)


async def wagtail(directory: Path, by_place: dict[str, list[System]], turns: int) -> list[Figure]:
    """Install Wagtail, create its site on each system, and measure :data:`WAGTAIL_PAGES` in three
    times as many ``turns``. Raises :class:`BenchFailed`."""
    packages = directory / "wagtail"
    install = [Path(sys.executable).with_name("uv"), "pip", "install", "--python", sys.executable]
    locked = ["--no-deps", "--require-hashes", "--requirement", HERE / "configs/lock/wagtail.txt"]
    await systems.output_of("the installation of Wagtail", *install, "--target", packages, *locked)
    options: dict[str, Any] = {"script": "wagtail_admin.py", "packages": packages}
    for system in by_place["local"]:  # SQLite comes first, and its file is imported.
        if not system.nodes:
            async with start_program(system, "django", "site", **options) as program:
                await program.request(create=True)
        elif system.name != UNCACHED:
            node = system.nodes[0]
            async with AsyncClient(node.app, [node.gateway], node.key) as client:
                await client.database("site").import_file(directory / "site.db")
            await node.rows("site", "SELECT 1")
    figures: list[Figure] = []
    for where, compared in by_place.items():
        async with AsyncExitStack() as stack:
            programs = await start_programs(stack, compared, "django", "site", **options)
            for name, url in WAGTAIL_PAGES.items():
                await _medians(programs, 4, url=url)
                medians = await _medians(programs, 3 * turns, url=url)
                figures += _figures(f"wagtail_{name}", "wagtail", where, medians)
    return figures
