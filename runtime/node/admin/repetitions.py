"""Runs an operation only once, although its caller repeats it with the same ``Idempotency-Key``.

The results are in this node's memory, so another node or a restarted one runs the operation again.
A failure is not kept, so that the same key can be used to try again.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable
from typing import Final

import attrs
import trio
from cachetools import TTLCache

from protocol.state.node import NodeState
from runtime.common.channel.frames import Operate
from runtime.common.machine import clock
from runtime.common.operations.declaration import Rejected

RESULTS: Final = 4096
"""The most results that a node keeps. A further one replaces that which was least recently used."""
KEPT_S: Final = 900.0
"""For how many seconds a result is kept."""


@attrs.define
class _Run:
    digest: bytes
    """Identifies the operation and its arguments."""
    ended: trio.Event = attrs.field(factory=trio.Event)
    outcome: bytes | Rejected = attrs.field(
        factory=lambda: Rejected(
            "the first request with this idempotency key has timed out or failed",
            "unavailable",
            has_changed=True,
        )
    )
    """The body of the response, or the error. The default stays if the run ends in another way."""


class Repetitions:
    """The operations with an idempotency key that are running or have succeeded, by the caller's
    credential and that key. ``state`` is the engine's state, which is only read."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._running: dict[tuple[str, str], _Run] = {}
        self._succeeded = TTLCache[tuple[str, str], _Run](RESULTS, KEPT_S, clock.monotonic)

    async def once(self, frame: Operate, perform: Callable[[], Awaitable[bytes]]) -> bytes:
        """Return the result of ``perform``, or that of an earlier request with the frame's key.

        Raises:
            Rejected: What ``perform`` raises, here or for the running request that this one has
                joined; ``idempotency-key-reused``; ``unauthorized``.
        """
        key = (frame.credential, frame.idempotency_key)
        digest = hashlib.sha256(frame.operation.encode() + frame.arguments).digest()
        if earlier := self._running.get(key) or self._succeeded.get(key):
            return await self._join(earlier, digest, key_id=frame.caller[0])
        run = _Run(digest)
        self._running[key] = run
        try:
            body = await perform()
            run.outcome = body
            self._succeeded[key] = run
            return body
        except Rejected as rejected:
            run.outcome = rejected
            raise
        finally:
            del self._running[key]
            run.ended.set()

    async def _join(self, run: _Run, digest: bytes, key_id: str) -> bytes:
        if digest != run.digest:
            raise Rejected(
                "this idempotency key was used for another request: use a new one",
                "idempotency-key-reused",
            )
        await run.ended.wait()
        # The result may have a new key's secret, and the worker has checked the caller only before
        # this wait, against keys that it learns later than the node.
        if any(key.id == key_id and key.revoked for key in self._state.keys.values()):
            raise Rejected(f"the API key {key_id} was revoked: use another one", "unauthorized")
        if isinstance(run.outcome, Rejected):
            raise run.outcome
        return run.outcome
