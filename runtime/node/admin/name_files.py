"""Restarts an rqlited that can no longer resolve the names of its database's members.

Landlock ties a right to a file, and not to its path. So a confined rqlited cannot read an
``/etc/hosts`` or ``/etc/resolv.conf`` that has replaced the one of its start, and would never reach
a member again that restarts. A right to all of ``/etc`` would expose the node's secrets there.
"""

from __future__ import annotations

import ipaddress
from typing import Final

import trio

from protocol import limits
from runtime.common.machine import timeouts
from runtime.node.admin.rotation import DRAIN_S, FORCE_AFTER_S, HOLD_S, RETRY_S
from runtime.node.rqlited.confinement import name_files
from runtime.node.rqlited.running import Run
from runtime.node.rqlited.supervisor import Supervisor
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Service
from runtime.node.workers.workers import GatewayHost

_POLL_S: Final = 1.0
_AT_ONCE: Final = 2
_STARTING_S: Final = 0.25
"""The pause after each restart, so that the starts do not take all CPU time."""


class NameFiles(Service):
    """Watches the files by which names are resolved, on a node that confines its rqlited."""

    def __init__(self, node: LocalNode, supervisor: Supervisor, gateway: GatewayHost) -> None:
        self._records = node.state.records
        self._supervisor = supervisor
        self._gateway = gateway
        self._restarts = trio.CapacityLimiter(_AT_ONCE)

    async def run(self) -> None:
        while True:
            await timeouts.sleep_until_poll(_POLL_S)
            present = name_files()
            async with trio.open_nursery() as nursery:
                for run in self._supervisor.running():
                    if run.name_files != present and run.is_serving and self._needs_names(run):
                        nursery.start_soon(self._restart, run)

    def _needs_names(self, run: Run) -> bool:
        record = self._records.get(run.spec.incarnation)
        members = record.members if record and len(record.members) > 1 else ()
        try:
            for member in members:
                ipaddress.ip_address(member.host)
        except ValueError:
            return True
        return False

    async def _restart(self, run: Run) -> None:
        """Restart it at a moment without a running query or an open transaction, if one comes."""
        incarnation = run.spec.incarnation
        deadline = trio.current_time() + FORCE_AFTER_S
        while run.is_serving:
            async with self._restarts:
                is_idle = not run.quiet and await self._gateway.hold(
                    incarnation, run.spec.run, HOLD_S, DRAIN_S
                )
                if run.is_serving and (is_idle or trio.current_time() > deadline):
                    run.abort_reason = ("stopped", "to read the replaced files that resolve names")
                    run.terminate(limits.KILL_GRACE / limits.SECOND)
                    await trio.sleep(_STARTING_S)
                    return
                await self._gateway.hold(incarnation, run.spec.run, 0, 0)
            await trio.sleep(RETRY_S)
