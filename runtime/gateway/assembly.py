"""Makes the parts of a gateway worker from its configuration, in one step."""

from __future__ import annotations

import time
from collections.abc import Callable

from attrs import frozen

from runtime.gateway import tls
from runtime.gateway.api.app import Gateway
from runtime.gateway.api.endpoints import Endpoints
from runtime.gateway.api.sessions import SessionEndpoints
from runtime.gateway.api.tally import Tally
from runtime.gateway.api.transfers import Exports
from runtime.gateway.callers.allowances import Allowances
from runtime.gateway.callers.authentication import Callers
from runtime.gateway.callers.shares import Shares
from runtime.gateway.calls import Call
from runtime.gateway.edge.members import MemberPort
from runtime.gateway.frames import FromWorker, ToHost
from runtime.gateway.log import Log
from runtime.gateway.routing.forwarding import Forwarding
from runtime.gateway.routing.gates import Gates
from runtime.gateway.routing.hops import Hops, Routes
from runtime.gateway.routing.liveness import Liveness
from runtime.gateway.routing.peers import Peers
from runtime.gateway.routing.queues import Queues
from runtime.gateway.routing.router import Router
from runtime.gateway.routing.sandboxes import Sandboxes
from runtime.gateway.routing.sealed import Copies
from runtime.gateway.routing.sessions import Sessions
from runtime.gateway.routing.siblings import Siblings
from runtime.gateway.routing.storage import Storage
from runtime.gateway.routing.writer import Services
from runtime.gateway.sandbox.files import FileChecks
from runtime.gateway.sql.messages import Limits
from runtime.gateway.upstream.client import Upstream
from runtime.gateway.worker_config import WorkerConfig
from runtime.machine.saturation import CpuSaturation


@frozen
class Parts:
    """The parts of a worker that its node's frames concern, and the application that uses them."""

    doors: Gates
    queues: Queues
    copies: Copies
    sandboxes: Sandboxes
    checks: FileChecks
    exports: Exports
    upstream: Upstream
    router: Router
    liveness: Liveness
    hops: Hops
    callers: Callers
    sessions: Sessions
    siblings: Siblings
    tally: Tally
    gateway: Gateway
    member_port: MemberPort


def assemble(
    config: WorkerConfig, send: Callable[[FromWorker | ToHost], None], log: Log, storage: Storage
) -> Parts:
    """``storage`` tells what the node has room for now."""
    doors = Gates(config.worker, config.lease_s, send, time.monotonic)
    routes = Routes(time.monotonic)
    queues = Queues(config, doors, routes, send)
    copies = Copies(config, doors, routes, send)
    upstream = Upstream(config.connections, still=doors.still)
    context = tls.client(config.identity, config.authority) if config.identity else None
    hops = Hops(context, config.connections, time.monotonic)
    forwarding = Forwarding(config, hops)
    callers = Callers(config, time.time)
    shares = Shares(config.of_one_application, CpuSaturation(time.monotonic).saturated)
    sandboxes = Sandboxes(
        Limits(
            config.rows,
            config.result_bytes,
            config.change_bytes,
            config.session_bytes,
            config.database_bytes,
            config.depth,
            config.parameters,
        )
    )

    async def answer(call: Call) -> bytes:
        return await gateway.sibling(call)

    siblings = Siblings(answer)
    peers = Peers(config.worker, queues, forwarding, send, log)
    services = Services(doors, sandboxes, storage, peers, round(config.idempotency_ttl_s))
    router = Router(config, services, queues, upstream, routes, forwarding, siblings, send)
    exports = Exports(config, doors, queues, router, storage, forwarding, copies)
    allowances = Allowances(
        config.requests_per_second,
        config.concurrent_requests,
        time.monotonic,
        lambda app: storage.limits.rates.get(app, 0),
    )
    checks = FileChecks(shares)
    sql = Endpoints(config, queues, router, sandboxes, copies, storage, exports, checks, shares)
    sessions = Sessions(config, services, router, siblings)
    of_sessions = SessionEndpoints(config, sql, sessions)
    tally = Tally(config.worker, send)
    gateway = Gateway(config, doors, sql, of_sessions, callers, allowances, log, tally)
    member_port = MemberPort(gateway.internal, config.patience_s)
    return Parts(
        doors,
        queues,
        copies,
        sandboxes,
        checks,
        exports,
        upstream,
        router,
        Liveness(doors, queues, upstream),
        hops,
        callers,
        sessions,
        siblings,
        tally,
        gateway,
        member_port,
    )
