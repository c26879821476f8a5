"""Starts the process that serves the metrics, when somebody first connects.

A client of the metrics port never talks to the node's own process. So neither a flood of requests
nor a fault in the metrics server delays a database, and metrics that nobody requests cost nothing.
"""

from __future__ import annotations

import socket
import subprocess
import sys
from pathlib import Path
from typing import Final

import structlog
import trio
from attrs import frozen

from runtime.common.machine import priority
from runtime.common.machine.loading import same_release
from runtime.common.settings import logs
from runtime.node.services.service import Service
from runtime.node.workers.bind import reached_at
from runtime.node.workers.process import reap

PAUSE_S: Final = 1.0
"""Seconds to wait after the metrics server has exited, before it may be started again."""
STOP_S: Final = 0.3

log = structlog.stdlib.get_logger("metrics")


@frozen
class MetricsHost(Service):
    listener: socket.socket
    data_dir: Path

    def status_fields(self) -> dict[str, str]:
        return {"metrics": f"http://{reached_at(self.listener, '127.0.0.1')}/metrics"}

    async def run(self) -> None:
        """Start the metrics server whenever a connection waits on its port and no server is
        running. Runs until cancelled."""
        with self.listener:
            while True:
                await trio.lowlevel.wait_readable(self.listener)
                try:
                    log.warning("metrics ended", exit_code=await self._serve())
                except OSError as error:
                    log.warning("metrics not started", because=str(error))
                await trio.sleep(PAUSE_S)

    async def _serve(self) -> int:
        """Run the metrics server, and return its exit code. The server exits when its standard
        input is closed, so it never outlives a node that was killed."""
        descriptor = self.listener.fileno()
        arguments = (str(descriptor), str(self.data_dir))
        process = await trio.lowlevel.open_process(
            [sys.executable, "-m", "runtime.gateway.metrics_server", *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=logs.descriptor(),
            env=same_release(),
            pass_fds=(descriptor,),
            # In a session of its own, the process does not get the Ctrl-C that is meant for the
            # node.
            start_new_session=True,
        )
        priority.lower(process.pid, priority.RQLITED)
        assert process.stdin is not None
        try:
            return await process.wait()
        finally:
            with trio.CancelScope(shield=True):
                await process.stdin.aclose()
                await reap(process, STOP_S)
