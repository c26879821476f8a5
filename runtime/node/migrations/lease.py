"""Decides when this node may use its copy of the migration sets.

A hibernating database shows a schema that it has not stored. A node with an older copy would take
that back, and could store a shown value to be converted again. Two waits prevent that (P83):

- A node uses its copy only under a *lease*, which it gets by comparing the copy with those of a
  majority of the nodes, or with the sets' database.
- A change has *settled* once every node has it, or a majority has had it for the length of a lease.
  No schema is shown unstored, or reported as released, before that.

See ``specs/design/migrations.md#no-node-uses-an-older-set``.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import trio

from protocol.cluster.known_nodes import majority
from protocol.limits import SECOND
from runtime.common.machine import clock
from runtime.common.operations import migrations as operations
from runtime.common.operations.declaration import OfApp, Rejected
from runtime.common.operations.migrations import LEASE_S
from runtime.node.migrations.changes import Sets
from runtime.node.migrations.store import POLL_S, Copy, SetStore
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Service, handles

WAIT_S: Final = 10.0
"""How long a node tries to reach a majority, before it rejects the requests that wait for it."""
OUTLAST_S: Final = 1.05 * LEASE_S
"""After this time, every lease that had begun has ended, also on a clock that is a little slow."""
_OTHERS_AFTER_S: Final = 0.25
"""A renewal begins with a bare majority, because each request costs milliseconds of CPU time. It
turns to the other nodes after this time, and to the sets' database after twice that."""
_SETTLED_POLL_S: Final = 0.01
_NO_MAJORITY: Final = (
    "this node reaches no majority of its cluster, so it cannot know whether migrations were "
    "pushed: retry, or use another node"
)


def _schemas(sets: Sets) -> dict[str, str]:
    return {migration_set.match: migration_set.shown for migration_set in sets}


class SetLease(Service):
    """Holds this node's lease of the migration sets, and waits for changes to settle. Coroutines
    raise :class:`Rejected` if the node reaches no majority."""

    def __init__(self, node: LocalNode, store: SetStore) -> None:
        self._node = node
        self._store = store
        self._began = -2 * LEASE_S * SECOND
        """When the last successful renewal began, by :func:`clock.microseconds`."""
        self._compared: set[str] = set()
        """The nodes that have responded in the last renewal."""
        self._renewing = trio.Lock()
        self._settled = Copy("", {})

    async def current(self, app: str) -> Sets:
        """Return an application's sets, whose released schemas all nodes require by now."""
        if app in self._store.copy.rows or not self._store.is_complete:
            await self._renew(since=clock.microseconds() - LEASE_S * SECOND)
        return await self._settled_sets(app)

    # The lease.

    @handles(operations.RENEW)
    async def renew(self, arguments: operations.Renew) -> int:
        await self._renew(arguments.since)
        return round(self._began + LEASE_S * SECOND)

    async def _renew(self, since: float) -> None:
        """Make sure that the copy was current at some time after ``since``, which is by
        :func:`clock.microseconds`."""
        if self._began > since:
            return
        with trio.move_on_after(WAIT_S):
            async with self._renewing:
                if self._began <= since:
                    began = clock.microseconds()
                    await self._compare()
                    self._store.complete()
                    self._began = began
                return
        raise Rejected(_NO_MAJORITY, "unavailable")

    async def _compare(self) -> None:
        """Bring the copy up to date. This does not return until it has succeeded."""
        known = set(self._node.state.known)
        # A node that has lost its copy may have confirmed a change that it no longer has.
        compared = {self._node.peer} if self._store.is_complete else set[str]()
        lacking = majority(len(known)) - len(compared)
        others = sorted(known - {self._node.peer})
        others.sort(key=lambda peer: peer not in self._compared)
        self._compared = compared

        async def with_peer(peer: str) -> None:
            if peer not in others[:lacking]:
                await trio.sleep(_OTHERS_AFTER_S)
            while not await self._store.pull(peer):  # noqa: ASYNC110 (each try is a request)
                await trio.sleep(POLL_S)
            compared.add(peer)
            if len(compared) >= majority(len(known)):
                nursery.cancel_scope.cancel()

        if not lacking:
            return
        async with trio.open_nursery() as nursery:
            for peer in others:
                nursery.start_soon(with_peer, peer)
            await trio.sleep(2 * _OTHERS_AFTER_S if self._store.copy.source else 0)
            while True:
                with suppress(Rejected):
                    await self._store.load()
                    nursery.cancel_scope.cancel()
                await trio.sleep(POLL_S)

    # Changes.

    @handles(operations.SETTLE)
    async def settled_schemas(self, arguments: OfApp) -> dict[str, str]:
        return _schemas(await self._settled_sets(arguments.app))

    async def _settled_sets(self, app: str) -> Sets:
        """Return an application's sets once their schemas have settled. Other changes, such as a
        listed failure, delay nobody."""
        sets = self._store.copy.of(app)
        if _schemas(sets) != _schemas(self._settled.of(app)):
            await self.settle()
        return sets

    async def settle(self) -> None:
        """Wait until no node can use an older copy than this node has now."""
        copy = self._store.copy

        async def keep_announcing() -> None:
            while True:  # Further nodes may become live, as just after this one has started.
                await self._store.announce(copy)
                await trio.sleep(POLL_S)

        with trio.move_on_after(WAIT_S + OUTLAST_S):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(keep_announcing)
                while copy.rows and not self._has_settled(copy):  # noqa: ASYNC110 (time counts too)
                    await trio.sleep(_SETTLED_POLL_S)
                nursery.cancel_scope.cancel()
            self._settled = copy
            return
        raise Rejected(_NO_MAJORITY, "unavailable")

    def _has_settled(self, copy: Copy) -> bool:
        known = set(self._node.state.known)
        times = sorted(copy.confirmed[peer] for peer in known & copy.confirmed.keys())
        needed = majority(len(known))
        if len(times) < needed:
            return False
        return len(times) == len(known) or trio.current_time() > times[needed - 1] + OUTLAST_S
