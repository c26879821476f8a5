"""``python -m tests.bench neighbours``: a quiet tenant's latency during each attack of
:mod:`tests.bench.attacks`, beside its usual latency. No request of that tenant may fail.

Three nodes have TLS and their default limits. The load balancer is HAProxy with the shipped file.
The attackers run on the same machine, so their own CPU time is part of the figures.
"""

from __future__ import annotations

import math
import statistics
from collections import Counter
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Final

from rich.console import Console

from tests import balancer
from tests.bench.attacks import CASES, OPTIONS, Sample, Work, prepare, quiet_tenant
from tests.bench.figures import BenchFailed, Figure, Objective
from tests.gateway.tls_world import Authority
from tests.launcher import cluster

_WARM_UP: Final = 3
"""So many requests on each path open the connections before the usual latency is measured."""


async def neighbours(
    directory: Path, cases: Sequence[str], paths: Sequence[str], requests: int, console: Console
) -> list[Figure]:
    """Send ``requests`` on each of ``paths`` during each of ``cases``. Raises
    :class:`BenchFailed`."""
    authority = Authority()
    certificate, key = authority.pair(host=balancer.HOST).write(directory)
    gateway = {"tls_certificate": str(certificate), "tls_key": str(key)}
    tls = authority.trusting()
    tls.check_hostname = False  # Only HAProxy knows the nodes by name.
    figures: list[Figure] = []
    usual: dict[tuple[Work, bool], dict[str, Sample]] = {}
    async with AsyncExitStack() as stack:
        nodes = await stack.enter_async_context(
            cluster(directory, replayed=False, gateway=gateway, **OPTIONS)
        )
        site = await prepare(nodes, tls)
        if "haproxy" in paths:
            site.balancer = stack.enter_context(balancer.haproxy(directory, nodes, authority))
        for name in cases:
            case = CASES[name]
            kind = case.work, case.one_key
            with console.status(name):
                async with quiet_tenant(site, case) as quiet:
                    await quiet.sample(paths, _WARM_UP)
                    if kind not in usual:
                        usual[kind] = await quiet.sample(paths, requests)
                    async with case.attack(site):
                        during = await quiet.sample(paths, requests)
            figures += _figures(name, during, usual[kind])
    return figures


def _figures(case: str, during: dict[str, Sample], usual: dict[str, Sample]) -> list[Figure]:
    figures: list[Figure] = []
    failures = Counter[str]()
    for path, sample in during.items():
        if usual[path].failures:
            raise BenchFailed(f"{path}: a request failed with no attack: {usual[path].failures[0]}")
        failures.update(f"{path}: {failure}" for failure in sample.failures)
        ordered = sorted(sample.milliseconds)
        p99 = ordered[math.ceil(0.99 * len(ordered)) - 1]
        figures.append(
            Figure(
                f"{case}_{path}",
                statistics.median(ordered),
                "ms",
                statistics.median(usual[path].milliseconds),
                Objective(most=3, of="ratio"),
                f"p99 {p99:,.0f} ms",
                {"p99": round(p99, 3), "failures": len(sample.failures)},
            )
        )
    note = "; ".join(f"{count} of {failure}" for failure, count in failures.most_common(2))
    no_failure = Objective(most=0, binding=True)
    return [*figures, Figure(f"{case}_failures", failures.total(), "", None, no_failure, note)]
