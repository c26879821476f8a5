"""Names the databases that have reached their share of a node, and cancels their work.

The workers enforce the shares (:mod:`runtime.common.requests.shares`), and report which databases
they have limited.
"""

from __future__ import annotations

from typing import Final

import msgspec

from protocol.report.advice import Finding
from runtime.common.channel.frames import Cancel
from runtime.common.operations import admin as operations
from runtime.common.operations.declaration import Changed, OneDatabase
from runtime.node.network.peer_query import PeerQuery
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Service, handles
from runtime.node.statistics.usage import Usage
from runtime.node.workers.workers import GatewayHost

NAMED: Final = 3
"""Of the databases that have reached their share of a node, the status names at most this many for
each node. ``torpor top`` names more."""


class Tenants(Service):
    def __init__(self, node: LocalNode, usage: Usage, gateway: GatewayHost) -> None:
        self._node = node
        self._usage = usage
        self._gateway = gateway
        self._cancel = PeerQuery(node.network, node.peer, "cancel", bool, self._cancel_here)

    def problems(self) -> list[Finding]:
        return [
            Finding(
                "info",
                "over-share",
                f"{limited.app}/{limited.name} has reached its share of {', '.join(limited.of)}",
                "Its requests wait or fail, so that other databases are served. "
                f"`torpor cancel {limited.app}/{limited.name}` ends its statements and sessions.",
                databases=1,
            )
            for limited in self._usage.over_share()[:NAMED]
        ]

    @handles(operations.CANCEL)
    async def cancel(self, arguments: OneDatabase) -> Changed:
        """Make the gateway workers of all live nodes cancel a database's running statements and
        sessions."""
        creation = self._node.record(arguments.app, arguments.name, arguments.incarnation).creation
        subject = msgspec.json.encode((creation.app, creation.name)).decode()
        reached = await self._cancel.send(self._node.live(), subject)
        detail = (
            f"the running statements and the sessions of {creation.app}/{creation.name} are "
            "cancelled. Its clients can send new ones, unless you revoke their tokens"
        )
        state = self._node.state
        names = self._node.names.shown()
        if missed := set(state.known) - state.retired - reached.keys():
            shown = ", ".join(sorted(names.get(peer, peer) for peer in missed))
            detail += f". These nodes did not respond, and may still run some: {shown}"
        return Changed(detail)

    def _cancel_here(self, subject: str) -> bool:
        self._gateway.send(None, Cancel(*msgspec.json.decode(subject, type=tuple[str, str])))
        return True
