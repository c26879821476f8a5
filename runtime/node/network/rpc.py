"""Request and response between two peers, for what bypasses the engine, such as TLS identities.

Each request has its own stream, whose authenticated peer is the sender. Sizes, times and
concurrency are limited per peer. A request is the frame ``[length of kind][kind][payload]``;
a response is ``[0][payload]`` or ``[1][reason]``."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any, Final

import structlog
import trio

from runtime.node.network import bounds
from runtime.node.network.framing import Frames, framed

PROTOCOL: Final = "/torpor/ask/1"
Handler = Callable[[str, bytes], Awaitable[bytes]]

_DONE: Final = b"\x00"
_REJECTED: Final = b"\x01"

log = structlog.stdlib.get_logger("transport")


class PeerUnreachable(Exception):
    """No valid response arrived: the time ran out, the connection failed, or the response was
    malformed. The request may have been executed."""


class PeerRejected(Exception):
    """The peer rejected the request. Handlers raise this with the reason."""


class Rpc:
    """The client and the server side of the request protocol."""

    def __init__(self) -> None:
        self._handlers: dict[str, Handler] = {}
        self._serving: Counter[str] = Counter()
        self._limits: dict[str, trio.Semaphore] = {}

    def serve(self, kind: str, handler: Handler) -> None:
        """Register ``handler`` to respond to all requests of ``kind``."""
        assert _is_valid_kind(kind), kind
        assert kind not in self._handlers, f"{kind} is served already"
        self._handlers[kind] = handler

    async def request(
        self,
        open_stream: Callable[[str], Awaitable[Any]],
        peer: str,
        kind: str,
        payload: bytes,
        within: float,
    ) -> bytes:
        """Send one request and return its answer. Raises :class:`PeerUnreachable`,
        :class:`PeerRejected`."""
        assert _is_valid_kind(kind), kind
        assert len(payload) <= bounds.REQUEST_BYTES, (
            f"{len(payload)} bytes are too many for one request"
        )
        limit = self._limits.setdefault(peer, trio.Semaphore(bounds.REQUESTS_PER_PEER))
        try:
            with trio.fail_after(within):
                async with limit:
                    response = await self._exchange(await open_stream(peer), kind, payload)
        except trio.TooSlowError:
            raise PeerUnreachable(f"{peer} did not answer {kind} within {within:g} s") from None
        except Exception as error:
            raise PeerUnreachable(f"{peer} is unreachable for {kind}: {error!r:.200}") from error
        if response[:1] == _REJECTED:
            raise PeerRejected(response[1 : 1 + bounds.DETAIL].decode(errors="replace"))
        if response[:1] != _DONE:
            raise PeerUnreachable(f"{peer} sent a malformed response to {kind}")
        return response[1:]

    async def _exchange(self, stream: Any, kind: str, payload: bytes) -> bytes:
        complete = False
        try:
            name = kind.encode()
            await stream.write(framed(bytes([len(name)]) + name + payload))
            response = await Frames(stream, bounds.REQUEST_BYTES + 1).next()
            complete = True
        finally:
            await (stream.close() if complete else stream.reset())
        return response

    async def on_stream(self, sender: str, stream: Any) -> None:
        """Read one request from ``stream``, and write the response. If this raises an exception,
        the caller resets the stream."""
        if self._serving[sender] >= bounds.SERVED_PER_PEER:
            busy = _REJECTED + b"busy: too many requests of this peer are being served"
            with trio.fail_after(bounds.GRACEFUL_CLOSE):
                await stream.write(framed(busy))
                await stream.close()
            return
        self._serving[sender] += 1
        try:
            with trio.fail_after(bounds.SERVE_TIMEOUT):
                request = await Frames(stream, 1 + bounds.KIND_LENGTH + bounds.REQUEST_BYTES).next()
                await stream.write(framed(await self._respond(sender, request)))
                await stream.close()
        finally:
            self._serving[sender] -= 1
            if not self._serving[sender]:
                del self._serving[sender]

    async def _respond(self, sender: str, request: bytes) -> bytes:
        size = request[0] if request else 0
        kind = request[1 : 1 + size].decode("ascii", "replace")
        payload = request[1 + size :]
        handler = self._handlers.get(kind)
        if handler is None:
            return _REJECTED + f"{kind!r:.80} is not served here".encode()
        try:
            response = await handler(sender, payload)
        except PeerRejected as rejection:
            return _REJECTED + str(rejection).encode()[: bounds.DETAIL]
        except Exception:
            log.exception("request failed", kind=kind, peer=sender)
            return _REJECTED + b"failed there; its log says why"
        assert len(response) <= bounds.REQUEST_BYTES, (
            f"an answer of {len(response)} bytes to {kind}"
        )
        return _DONE + response


def _is_valid_kind(kind: str) -> bool:
    return kind.isascii() and 0 < len(kind) <= bounds.KIND_LENGTH
