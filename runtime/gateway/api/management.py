"""The endpoints below ``/v1/admin/``, one for each public operation of :mod:`runtime.operations`.

The gateway validates a request and passes it to its node with the caller's identity. The node
authorizes, runs and audits it, as it does a request on its control socket.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from functools import cache, partial
from typing import Final

import msgspec

from runtime import operations
from runtime.calls import Call
from runtime.gateway.api import bodies
from runtime.gateway.api.endpoint import Bounds, Endpoint
from runtime.gateway.api.routes import DATABASE
from runtime.gateway.routing.queues import Queues
from runtime.operations import OPERATIONS, Operation
from runtime.problems import ApiError

BODY_BYTES: Final = 16 << 10
LONGEST_REST_S: Final = 0.25
_PROBLEMS: Final = (
    *DATABASE,
    "rejected",
    "key-refused",
    "not-retired",
    "not-drained",
    "not-finalized",
)
_OF_SETS: Final = ("conflict", "not-found", "migration-failed")


class Management:
    def __init__(self, queues: Queues) -> None:
        self._queues = queues
        self._locks: defaultdict[tuple[str, str], asyncio.Lock] = defaultdict(asyncio.Lock)

    def table(self) -> list[Endpoint]:
        return [
            Endpoint(
                f"admin/{operation.path}",
                (operation.method,),
                "read" if operation.access == "any" else "admin",
                partial(self._run, operation),
                Bounds(operations.timeout_of(operation.name), _body_bytes(operation)),
                operation.takes,
                _list_of(operation.gives) if operation.many else operation.gives,
                writes=operation.changes,
                keyed=None,
                problems=_PROBLEMS + _OF_SETS * operation.name.startswith("migrate"),
            )
            for operation in OPERATIONS.values()
            if operation.path
        ]

    async def _run(self, operation: Operation, call: Call) -> bytes:
        decode = bodies.decode if operation.changes else bodies.parameters
        arguments = msgspec.json.encode(decode(call.body or b"{}", operation.takes))
        if call.caller.operator:
            return await self._queues.operate(operation, call, arguments)
        # The node has one event loop for all applications. So an application runs each operation
        # once at a time, and then waits for as long as that took.
        loop, lock = asyncio.get_running_loop(), self._locks[call.app, operation.name]
        try:
            async with asyncio.timeout_at(call.deadline - call.timeout_s / 2):
                await lock.acquire()
        except TimeoutError:
            raise ApiError("busy", "too many of these requests are waiting: retry later") from None
        began = loop.time()
        try:
            return await self._queues.operate(operation, call, arguments)
        finally:
            loop.call_later(min(loop.time() - began, LONGEST_REST_S), lock.release)


def _body_bytes(operation: Operation) -> int:
    has_files = issubclass(operation.takes, operations.CheckMigrations)
    return operations.FILES_BYTES if has_files else BODY_BYTES


@cache
def _list_of(item: type) -> type:
    return msgspec.defstruct(
        f"{item.__name__}List",
        [("items", list[item]), ("next_cursor", str | None)],
        namespace={"__doc__": "`next_cursor` is null on the last page."},
    )
