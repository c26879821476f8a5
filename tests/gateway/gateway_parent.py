"""A process that hosts a gateway, for tests that kill or stop it: ``python -m
tests.gateway.gateway_parent LISTEN LEASE_S URL FILE KEY_DIGEST``.

Opens the gate of any database to the rqlited at URL on request. Prints the address and the worker's
pid, a line each.
"""

from __future__ import annotations

import sys

import psutil
import structlog
import trio

from protocol.workers import DatabaseRequest, WorkerJoined
from runtime.common.channel.frames import Answer, FromWorker, Gate
from runtime.common.channel.worker_config import WorkerConfig
from runtime.node.workers.workers import GatewayHost


async def main(listen: str, lease_s: str, url: str, file: str, digest: str) -> None:
    def deliver(frame: FromWorker) -> None:
        if isinstance(frame, WorkerJoined):
            print(psutil.Process().children()[0].pid, flush=True)
        if isinstance(frame, DatabaseRequest):
            host.send(None, Gate("i", frame.app, frame.name, 1, True, url, file))
            host.send(None, Answer(frame.request))

    config = WorkerConfig({digest: "one"}, lease_s=float(lease_s))
    host = GatewayHost(listen=listen, workers=1, config=config, deliver=deliver)
    async with trio.open_nursery() as nursery:
        name, port = await nursery.start(host.run)
        print(f"{name}:{port}", flush=True)


if __name__ == "__main__":
    structlog.configure(
        logger_factory=structlog.PrintLoggerFactory(sys.stderr)
    )  # standard output is the test's
    trio.run(main, *sys.argv[1:])
