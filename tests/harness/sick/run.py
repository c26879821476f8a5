"""Plays cases on one cluster at default settings, behind HAProxy with the shipped file."""

from __future__ import annotations

import itertools
import statistics
from collections import Counter
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import httpx
import trio

from runtime.cli.spawned.cluster import node_rpc
from tests import balancer
from tests.gateway.tls_world import Authority
from tests.harness.journal import Journal
from tests.harness.machines import Machine, Machines, until
from tests.harness.sick.cases import DEAD, Case
from tests.harness.sick.load import TENANTS, WARM_UP, Client, Request, RequestFailed, Roles
from tests.harness.sick.readiness import Readiness, name_of
from tests.launcher import APP, Settings, event
from tests.waits import until_asleep, until_paused
from torpor.cli.rpc import Rejected, Unreachable

CHECKED_SECONDS: Final = 5.0
"""A fault outlasts its grace period by at least so long, which covers each kind of request."""
NAMED_WITHIN: Final = 25.0
"""Seconds after the grace period. A node counts as down only when it has missed three heartbeats."""
RETURNS_WITHIN: Final = 60.0
AFTER_RETURN: Final = 2.0
"""Seconds for which the load goes on, so that the balancer uses the returned node."""
SLOW_REQUEST: Final = 2.0
"""A request that takes more seconds is printed."""
_CLIENT_TIMEOUT: Final = 35.0
_DEFAULTS: Final[Settings] = {
    "discovery": {"health_check_interval": "10s", "discovery_interval": "30s"},
    "database": {
        "max_databases": 100,
        "port_range_http_start": 5001,
        "port_range_http_end": 5999,
        "port_range_raft_start": 7001,
        "port_range_raft_end": 7999,
    },
}
"""Torpor's defaults, where those of the launcher differ."""


@asynccontextmanager
async def started(directory: Path, journal: Journal) -> AsyncGenerator[Run]:
    """Start the machines and the load balancer. Failed checks go to ``journal``."""
    authority = Authority()
    certificate, key = authority.pair(host=balancer.HOST).write(directory)
    gateway = {"tls_certificate": str(certificate), "tls_key": str(key), "tls_by_proxy": False}
    machines = Machines(directory, journal, _DEFAULTS | {"gateway": gateway}, delay=0)
    async with machines.started(3):
        nodes = [machine.node for machine in machines.present]
        with balancer.haproxy(directory, nodes, authority) as url:
            headers = {"Authorization": f"Bearer {nodes[0].key}"}
            limits = httpx.Limits(max_connections=None)
            async with httpx.AsyncClient(
                base_url=url, headers=headers, timeout=_CLIENT_TIMEOUT, limits=limits
            ) as http:
                journal.log("3 nodes behind HAProxy")
                yield Run(machines, Client(http))


class Run:
    """A cluster and its tenants, from :func:`started`."""

    def __init__(self, machines: Machines, client: Client) -> None:
        self._machines = machines
        self._journal = machines.journal
        self._nodes = [machine.node for machine in machines.present]
        self._client = client
        self._new_names = (f"new{number}" for number in itertools.count())
        self._median_writes: dict[Case, float] = {}

    async def play(self, case: Case, seconds: float = CHECKED_SECONDS) -> None:
        """Make the node with the most leaders sick, for ``seconds`` beyond the grace period."""
        leaders = await self._wake_tenants()
        led = Counter(leaders.values())
        machines = sorted(self._machines.present, key=lambda machine: -led[machine])
        tenants = sorted(TENANTS, key=lambda tenant: machines.index(leaders[tenant]))
        roles = Roles.of(tenants, new=list(itertools.islice(self._new_names, 2)))
        await self._hibernate([*roles.sleeping, roles.cold])
        for machine in machines:
            its = [tenant for tenant in tenants if leaders[tenant] is machine]
            self._journal.log(f"{name_of(machine)} ({machine.node.peer}) leads {its}")
        trial = _Trial(case, machines, self._client, self._machines.directory / balancer.LOG)
        self._median_writes[case] = await trial.play(roles, seconds)

    def compare_with_dead_node(self) -> None:
        """Check the median writes with one sick node, if the case with a dead one was played."""
        baseline = self._median_writes.get(DEAD)
        for case, median in self._median_writes.items():
            if baseline and case.suspects and median > 2 * baseline:
                self._journal.fail(
                    f"{case.name}: the median write takes {1e3 * median:.0f} ms, "
                    f"and {1e3 * baseline:.0f} ms with a dead node"
                )

    async def _wake_tenants(self) -> dict[str, Machine]:
        """Write to each tenant, wait until it is paused, and return the machine of its leader."""
        for tenant in TENANTS:
            exists = tenant in self._client.acknowledged
            await self._client.send("write" if exists else "create", tenant)
        by_node = {machine.node: machine for machine in self._machines.present}
        return {tenant: by_node[await until_paused(self._nodes, tenant)] for tenant in TENANTS}

    async def _hibernate(self, tenants: Sequence[str]) -> None:
        for tenant in tenants:
            await node_rpc(self._nodes[0], "sleep", app=APP, name=tenant)
        for tenant in tenants:
            await until_asleep(self._nodes, tenant, sealed=True)


class _Trial:
    """One case, from the warm-up until the sick node has returned. ``machines`` begins with the
    sick one, and the last is always healthy. Times are in seconds since the fault began."""

    def __init__(
        self, case: Case, machines: Sequence[Machine], client: Client, balancer_log: Path
    ) -> None:
        self._case = case
        self._machines = machines
        self._suspects = machines[: case.suspects]
        self._journal = machines[0].journal
        self._client = client
        self._readiness = Readiness(machines, balancer_log, self._log)
        self._requests: list[Request] = []
        self._problems: dict[Machine, list[str]] = {machine: [] for machine in machines}
        self._pids = {machine: machine.node.pid for machine in machines}
        self._fault_at = trio.current_time() + WARM_UP

    async def play(self, roles: Roles, seconds: float) -> float:
        """Return the seconds of the median write between the grace period and the fault's end."""
        for machine in self._machines:
            machine.node.forget_log()
        async with trio.open_nursery() as requests, trio.open_nursery() as background:
            background.start_soon(self._readiness.follow)
            background.start_soon(self._generate, roles, requests)
            await trio.sleep_until(self._fault_at)
            with self._case.fault(self._machines):
                names = " and ".join(map(name_of, self._suspects or self._machines))
                self._log(f"the fault begins on {names}, at {datetime.now(UTC):%T.%f} UTC")
                checked = await self._observe_fault(seconds)
            self._log("the fault has ended")
            await self._await_return()
            background.cancel_scope.cancel()
        self._check_requests()
        self._check_nodes()
        await self._check_rows()
        median = statistics.median(each.seconds for each in checked if each.verb == "write")
        self._log(f"the median write after the grace period took {1e3 * median:.0f} ms")
        return median

    def _log(self, message: str) -> None:
        now = trio.current_time() - self._fault_at
        self._journal.log(f"{self._case.name} {now:+5.1f} s  {message}")

    def _fail(self, message: str) -> None:
        self._journal.fail(f"{self._case.name}: {message}")

    # The load.

    async def _generate(self, roles: Roles, nursery: trio.Nursery) -> None:
        for request in roles.requests(self._case.grace):
            await trio.sleep_until(self._fault_at + request.at)
            self._requests.append(request)
            nursery.start_soon(self._send, request)

    async def _send(self, request: Request) -> None:
        began = trio.current_time()
        try:
            if await self._client.send(request.verb, request.database):
                self._fail(f"a read of {request.database} has missed acknowledged writes")
        except RequestFailed as error:
            request.error = str(error)
        request.seconds = trio.current_time() - began
        request.ended.set()

    def _must_succeed(self) -> list[Request]:
        late = [request for request in self._requests if request.at >= self._case.grace]
        if self._case.starts_may_fail:
            return [request for request in late if not request.starts_database]
        return late

    # The fault and the return.

    async def _observe_fault(self, seconds: float) -> list[Request]:
        """Return the requests of so many seconds after the grace period, once they have ended. If
        the fault ended before them, that would rescue those that hang."""
        async with trio.open_nursery() as nursery:
            await trio.sleep_until(self._fault_at + self._case.grace)
            if self._suspects:
                nursery.start_soon(self._await_diagnosis)
            await trio.sleep(seconds)
            checked = self._must_succeed()
            for request in checked:
                await request.ended.wait()
        for machine in self._suspects:
            if not self._readiness.ready[machine]:
                continue
            if self._readiness.outages[machine]:
                self._fail(f"{name_of(machine)} became ready again during the fault")
            elif self._case.unready:
                self._fail(f"{name_of(machine)} stayed ready")
        return checked

    async def _await_diagnosis(self) -> None:
        """The node has to be the subject of a problem, and not only the one that reports it."""

        async def is_named() -> bool:
            return any(
                text.startswith(f"{name_of(machine)} ") and self._case.cause in text
                for text in await self._status(self._machines[-1])
                for machine in self._suspects
            )

        if await until(is_named, NAMED_WITHIN) is None:
            self._fail("the status does not name the sick node and the cause")

    async def _await_return(self) -> None:
        async def has_returned() -> bool:
            if not all(self._readiness.ready.values()):
                return False
            for machine in self._machines:
                if await self._status(machine):
                    return False
            return True

        took = await until(has_returned, RETURNS_WITHIN)
        if took is None:
            self._fail(f"the cluster is not healthy {RETURNS_WITHIN:g} s after the fault")
        else:
            self._log(f"all nodes are ready and report no problem, after {took:.1f} s")
            await trio.sleep(AFTER_RETURN)

    async def _status(self, machine: Machine) -> list[str]:
        """Return the texts of the problems in the status of this node, and log a change."""
        try:
            status = await node_rpc(machine.node, "cluster status")
            problems = [problem["text"] for problem in status["problems"]]
        except (Rejected, Unreachable) as error:
            problems = [type(error).__name__]
        if problems != self._problems[machine]:
            self._log(f"status on {name_of(machine)}: {problems}")
        self._problems[machine] = problems
        return problems

    # The checks afterwards.

    def _check_requests(self) -> None:
        for request in self._requests:
            self._journal.counts[f"{self._case.name}: requests"] += 1
            self._journal.counts[f"{self._case.name}: requests that failed"] += bool(request.error)
            if request.error or request.seconds > SLOW_REQUEST:
                self._journal.log(f"  {request}")
        if failed := [request for request in self._must_succeed() if request.error]:
            self._fail(f"{len(failed)} requests failed after the grace period, first a {failed[0]}")

    def _check_nodes(self) -> None:
        if self._readiness.had_no_gateway:
            self._fail("the load balancer had no gateway")
        for machine in self._machines:
            name = name_of(machine)
            node = machine.node
            outages = self._readiness.outages[machine]
            if outages > (1 if machine in self._suspects else 0):
                self._fail(f"{name} stopped being ready {outages} times")
            was_killed = self._case is DEAD and machine in self._suspects
            if node.pid != self._pids[machine] and not was_killed:
                self._fail(f"{name} has exited")
            # A leader moves for health only after such a verdict. Comparing the leaders would not
            # do, because they also move for balance.
            for verdict in ("node unhealthy", "node degraded"):
                if not self._suspects and node.count(event(verdict)):
                    self._fail(f"{name} has logged {verdict!r}")

    async def _check_rows(self) -> None:
        for database in self._client.acknowledged:
            if lost := await self._client.send("read", database):
                self._fail(f"{database} has lost the acknowledged rows {sorted(lost)}")
