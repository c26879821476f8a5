"""A worker's copy of its node's migration sets, and of the lease under which it may use them.

The worker requests the lease when a call needs it, and again before it ends for as long as calls
come. So the calls of a busy node never wait, and an idle node sends nothing.
:mod:`runtime.node.migrations.lease` has the rules.
"""

from __future__ import annotations

import asyncio
from typing import Any, Final

import msgspec

from protocol.limits import SECOND
from runtime.common.channel.frames import MigrationSets
from runtime.common.machine import clock
from runtime.common.operations.declaration import LOCAL, OfApp, Operation
from runtime.common.operations.migrations import LEASE_S, RENEW, SETTLE, Renew
from runtime.common.requests.calls import Call, Caller
from runtime.common.requests.problems import ApiError
from runtime.common.sql import sets
from runtime.common.sql.sets import MigrationSet
from runtime.gateway.pool.shared_tasks import SharedTasks, result_of
from runtime.gateway.routing.queues import Queues

_RENEWAL_US: Final = round(LEASE_S * SECOND / 4)
"""A call requests the next lease if the current one has fewer microseconds left than this."""
_NODE: Final = Caller("", key_id=LOCAL, operator=True)


async def operate(
    queues: Queues, operation: Operation[Any], arguments: msgspec.Struct, timeout_s: float
) -> bytes:
    """Have the node run one of its internal operations. Raises :class:`ApiError`."""
    deadline = asyncio.get_running_loop().time() + timeout_s
    call = Call(_NODE, "", "", b"", timeout_s, deadline)
    return await queues.operate(operation, call, msgspec.json.encode(arguments))


class KnownSets:
    """The migration sets that the node has sent to this worker."""

    def __init__(self) -> None:
        self.of_app: dict[str, tuple[MigrationSet, ...]] = {}
        """The sets of each application that has ever had one."""
        self.is_complete = False
        """Whether an application that is not listed is known to have no sets."""
        self.failed: set[tuple[str, str]] = set()
        """The application and name of each database whose migration has failed a moment ago. Its
        calls run with the schema that it has, and start no migration."""

    def learn(self, frame: MigrationSets) -> None:
        self.failed = {key for key in self.failed if key[0] != frame.app}
        self.of_app[frame.app] = sets.decode(frame.sets)

    def of(self, app: str, name: str) -> MigrationSet | None:
        return sets.set_of(self.of_app.get(app, ()), name)


class SetLease:
    """Makes calls wait until the worker's sets may be used. Coroutines raise :class:`ApiError`."""

    def __init__(self, queues: Queues) -> None:
        self._queues = queues
        self._until = 0
        """The end of the lease, by :func:`clock.microseconds`."""
        self._settled: dict[str, dict[str, str]] = {}
        """For each application, the last response to :data:`SETTLE`."""
        self._tasks = SharedTasks[None]()

    async def require(self, call: Call) -> None:
        """Wait until the sets have every change that had settled when this was called."""
        arrived = clock.microseconds()
        if arrived + _RENEWAL_US >= self._until:
            self._tasks.start(None, self._renew)
        while arrived >= self._until:
            await result_of(self._tasks.start(None, self._renew), call, _unknown())

    async def _renew(self) -> None:
        # The node sends the newer sets before its response, on the same channel.
        arguments = Renew(since=clock.microseconds() - _RENEWAL_US)
        self._until = int(await operate(self._queues, RENEW, arguments, RENEW.timeout_s))

    async def has_settled(self, call: Call, migration_set: MigrationSet) -> bool:
        """Wait until all nodes require a set's released schema. Returns False if the set has
        another one by then."""

        async def settle() -> None:
            response = await operate(self._queues, SETTLE, OfApp(app=call.app), SETTLE.timeout_s)
            self._settled[call.app] = msgspec.json.decode(response, type=dict[str, str])

        if self._settled.get(call.app, {}).get(migration_set.match) != migration_set.shown:
            await result_of(self._tasks.start(call.app, settle), call, _unknown())
        return self._settled[call.app].get(migration_set.match) == migration_set.shown


def _unknown() -> ApiError:
    return ApiError("unavailable", "this node cannot confirm the schema in time: retry")
