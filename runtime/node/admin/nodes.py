"""The operations that add, decommission and retire nodes, and that finalize an upgrade."""

from __future__ import annotations

from typing import Any, Final
from urllib.parse import urlsplit

import trio

from protocol.cluster import upgrade
from protocol.inputs import Decommission, FinalizeUpgrade, Retire
from runtime.common.operations import admin as operations
from runtime.common.operations.declaration import LOCAL, Arguments, Changed, Rejected
from runtime.common.settings.kinds import Address
from runtime.node.admin.monitor import Monitor
from runtime.node.network.cluster_ca import IssuedTls
from runtime.node.network.join.server import JoinServer
from runtime.node.network.peer_query import PeerQuery
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Request, Service, handles
from runtime.node.workers.workers import GatewayHost, NotRestarted

_FINALIZE_S: Final = 15.0
"""Seconds for which the finalization of an upgrade waits for the other nodes."""


class Nodes(Service):
    """Handles the operations on nodes. ``joins`` is the server through which new machines join, or
    None if ``node.join_listen`` is not set."""

    def __init__(
        self, node: LocalNode, monitor: Monitor, gateway: GatewayHost, joins: JoinServer | None
    ) -> None:
        self._node = node
        self._monitor = monitor
        self._gateway = gateway
        self._joins = joins
        self._urls = PeerQuery(node.network, node.peer, "gateway url", str, self._report_url)

    async def cluster_status_fields(self) -> dict[str, Any]:
        urls = await self._urls.send(self._node.live())
        return {"gateways": {peer: urls.get(peer) for peer in sorted(self._node.state.known)}}

    def _report_url(self, _subject: str) -> str:
        """Return the URL of this node's gateway, for a client to save in its connection profile. It
        is empty if the gateway uses the operator's own certificate, which may not be valid for the
        node's address."""
        if self._gateway.tls is None or isinstance(self._gateway.tls, IssuedTls):
            return self._advertised_url()
        return ""

    def _advertised_url(self) -> str:
        """Return the gateway's URL, with the node's address in place of a wildcard."""
        parts = urlsplit(self._gateway.url)
        if parts.hostname not in ("0.0.0.0", "::"):  # noqa: S104 (compared with)
            return self._gateway.url
        return f"{parts.scheme}://{Address(self._node.state.config.host, parts.port or 0)}"

    @handles(operations.JOIN_TOKEN)
    def join_token(self, arguments: operations.JoinToken) -> dict[str, Any]:
        if self._joins is None:
            raise Rejected(
                "no machine can join through this node: set node.join_listen to 0.0.0.0:9345, and "
                "start it again"
            )
        return self._joins.invitation(arguments.lifetime)

    @handles(operations.RETIRE)
    async def retire(self, arguments: operations.Retire) -> Changed:
        """Retire a node. This method only collects the facts that other nodes know, and the engine
        decides (:mod:`protocol.drop.guards`)."""
        peer = self._node.peer_named(arguments.peer)
        force = arguments.force
        sole_writes = await self._monitor.sole_writes(peer) if force == "running" else ()
        responds = sole_writes is not None and await self._monitor.answers(peer)
        detail = await self._node.command(
            lambda number: Retire(0, number, peer, force, responds, sole_writes or ())
        )
        advice = "its machine has the cluster secret until you run: torpor secret rotate"
        return Changed(f"{detail}; {advice}")

    @handles(operations.DECOMMISSION)
    async def decommission(self, arguments: operations.Decommission, request: Request) -> Changed:
        if not arguments.peer and request.caller.key != LOCAL:
            # A remote caller must name the node. Behind a load balancer, it cannot know which node
            # receives its request.
            raise Rejected(
                "name the node to decommission; `torpor nodes` lists them", "bad-request"
            )
        peer = self._node.peer_named(arguments.peer or self._node.peer)
        return Changed(
            await self._node.command(
                lambda number: Decommission(0, number, peer, not arguments.undo)
            )
        )

    @handles(operations.FINALIZE_UPGRADE)
    async def finalize_upgrade(self, _arguments: Arguments) -> Changed:
        """Make the cluster use the protocol version of its new release, which rules out a rollback.
        The engine answers as soon as this node has committed itself to that version, so this method
        then waits until all nodes use it. Raises :class:`Rejected` if that takes too long."""
        state = self._node.state
        detail = await self._node.command(lambda number: FinalizeUpgrade(0, number))
        with trio.move_on_after(_FINALIZE_S):
            while upgrade.inactive(state):  # noqa: ASYNC110 (no callback)
                await trio.sleep(0.02)
        if upgrade.inactive(state):
            waiting = ", ".join(self._node.names.shown()[peer] for peer in upgrade.inactive(state))
            raise Rejected(
                f"the upgrade waits for {waiting}, and goes on by itself; see torpor status"
            )
        return Changed(detail)

    @handles(operations.RESTART_GATEWAY)
    async def restart_gateway(self, _arguments: Arguments) -> operations.Restarted:
        try:
            return operations.Restarted(await self._gateway.restart())
        except NotRestarted as failed:
            raise Rejected(str(failed)) from None

    @handles(operations.LOCAL_GATEWAY)
    def local_gateway(self, _arguments: Arguments) -> Any:
        return self._gateway.local_access() | {"advertised_url": self._advertised_url()}
