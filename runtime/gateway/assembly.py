"""Makes the parts of a gateway worker from its configuration, in one step."""

from __future__ import annotations

import time
from collections.abc import Callable

from attrs import frozen

from runtime.gateway import tls
from runtime.gateway.api.app import Gateway
from runtime.gateway.api.endpoints import Endpoints
from runtime.gateway.api.interactive import Interactive
from runtime.gateway.api.tally import Tally
from runtime.gateway.api.transfers import Exports
from runtime.gateway.callers.allowances import Allowances
from runtime.gateway.callers.authentication import Callers
from runtime.gateway.callers.shares import Shares
from runtime.gateway.calls import Call
from runtime.gateway.edge.members import MemberPort
from runtime.gateway.frames import FromWorker, ToHost
from runtime.gateway.interactive.open_ones import OpenOnes
from runtime.gateway.interactive.private import PrivateStates
from runtime.gateway.interactive.siblings import Siblings
from runtime.gateway.log import Log
from runtime.gateway.routing.doors import Doors
from runtime.gateway.routing.forwarding import Forwarding
from runtime.gateway.routing.hops import Hops, Routes
from runtime.gateway.routing.leaders import Leaders
from runtime.gateway.routing.leading import Leading
from runtime.gateway.routing.liveness import Liveness
from runtime.gateway.routing.queries import Queries
from runtime.gateway.routing.queues import Queues
from runtime.gateway.routing.sealed import Copies
from runtime.gateway.routing.storage import Storage
from runtime.gateway.untrusted.files import FileChecks
from runtime.gateway.untrusted.large_answers import LargeAnswers
from runtime.gateway.untrusted.sealed_readers import SealedReaders
from runtime.gateway.untrusted.vetting_pool import VettingPool
from runtime.gateway.upstream.client import Upstream
from runtime.gateway.worker_config import WorkerConfig
from runtime.machine.spare import Spare


@frozen
class Parts:
    """The parts of a worker that its node's frames concern, and the application that uses them."""

    doors: Doors
    queues: Queues
    copies: Copies
    readers: SealedReaders
    large: LargeAnswers
    checks: FileChecks
    upstream: Upstream
    leaders: Leaders
    liveness: Liveness
    hops: Hops
    vetters: VettingPool
    callers: Callers
    transactions: OpenOnes
    siblings: Siblings
    tally: Tally
    gateway: Gateway
    member_port: MemberPort


def assemble(
    config: WorkerConfig, send: Callable[[FromWorker | ToHost], None], log: Log, storage: Storage
) -> Parts:
    """``storage`` tells what the node has room for now."""
    doors = Doors(config.worker, config.lease_s, send, time.monotonic)
    routes = Routes(time.monotonic)
    queues = Queues(config, doors, routes, send)
    readers = SealedReaders(log, config.result_bytes)
    copies = Copies(config, doors, routes, send, readers)
    upstream = Upstream(config.connections, still=doors.still)
    context = tls.client(config.identity, config.authority) if config.identity else None
    hops = Hops(context, config.connections, time.monotonic)
    forwarding = Forwarding(config, hops)
    callers = Callers(config, time.time)
    leaders = Leaders()
    shares = Shares(config.of_one_application, Spare(time.monotonic).short)
    large = LargeAnswers(log, config.result_bytes, shares)
    queries = Queries(
        config,
        doors,
        queues,
        upstream,
        routes,
        forwarding,
        copies,
        leaders,
        storage,
        large,
    )
    exports = Exports(config, doors, queues, queries, upstream, forwarding, copies)
    vetters = VettingPool(log, config.waiting)
    allowances = Allowances(
        config.requests_per_second,
        config.concurrent_requests,
        time.monotonic,
        lambda app: storage.limits.rates.get(app, 0),
    )
    checks = FileChecks(shares)
    sql = Endpoints(config, queues, queries, vetters, exports, checks, shares)
    ones = OpenOnes(config, doors, queries, PrivateStates(log, config.result_bytes))
    leading = Leading(doors, queues, queries, forwarding)

    async def answer(call: Call) -> bytes:
        return await interactive.answer(call)

    siblings = Siblings(ones.place, answer)
    interactive = Interactive(config, sql, leading, ones, siblings)
    tally = Tally(config.worker, send)
    gateway = Gateway(config, doors, queries, sql, interactive, callers, allowances, log, tally)
    member_port = MemberPort(gateway.internal, config.patience_s)
    return Parts(
        doors,
        queues,
        copies,
        readers,
        large,
        checks,
        upstream,
        leaders,
        Liveness(doors, queues, upstream, leaders),
        hops,
        vetters,
        callers,
        ones,
        siblings,
        tally,
        gateway,
        member_port,
    )
