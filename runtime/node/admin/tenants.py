"""Names the databases that have reached their share of a node, and cancels their work.

The workers enforce the shares (:mod:`runtime.common.requests.shares`), and report which databases
they have limited.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from protocol.report.advice import Finding
from protocol.wire.records import Record
from runtime.common.channel.frames import Cancel
from runtime.common.operations import admin as operations
from runtime.common.operations.declaration import Changed, OneDatabase
from runtime.common.operations.migrations import CANCELLED
from runtime.common.sql.sets import set_of
from runtime.node.migrations.changes import contents_of
from runtime.node.migrations.stops import Stops
from runtime.node.migrations.store import SetStore
from runtime.node.network.peer_query import PeerQuery
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Service, handles
from runtime.node.statistics.usage import Usage
from runtime.node.workers.workers import GatewayHost

NAMED: Final = 3
"""Of the databases that have reached their share of a node, the status names at most this many for
each node. ``torpor top`` names more."""


class Tenants(Service):
    def __init__(
        self, node: LocalNode, usage: Usage, gateway: GatewayHost, sets: SetStore, stops: Stops
    ) -> None:
        self._node = node
        self._usage = usage
        self._gateway = gateway
        self._sets = sets
        self._stops = stops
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
        """Make the gateway workers of all live nodes cancel a database's running statements, its
        sessions and its migration, and wait until that migration has ended."""
        record = self._node.record(arguments.app, arguments.name, arguments.incarnation)
        creation = record.creation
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
        return Changed(detail + await self._await_migration(record, reached))

    async def _await_migration(self, record: Record, notified: Iterable[str]) -> str:
        """Wait until a database's cancelled migration has ended, if it has one. Returns the text to
        append to the response. Raises what :meth:`Stops.wait` raises."""
        app = record.creation.app
        name = record.creation.name
        if set_of(self._sets.copy.of(app), name) is None:
            return ""
        unchecked = await self._stops.wait(operations.CANCEL, app, name, notified)
        migration_set = set_of(self._sets.copy.of(app), name)
        if (
            migration_set is not None
            and migration_set.failures.get(name) == CANCELLED
            and migration_set.final.get(name) == contents_of(record)
        ):
            return f". Its migration is cancelled until `torpor migrate resume`{unchecked}"
        return unchecked

    def _cancel_here(self, subject: str) -> bool:
        self._gateway.send(None, Cancel(*msgspec.json.decode(subject, type=tuple[str, str])))
        return True
