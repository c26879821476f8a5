"""Messages to one peer, over one persistent stream in each direction.

The sender is the authenticated peer at the other end. When a peer exceeds its rate limit, its
stream is read more slowly, which delays only that peer.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

import structlog
import trio

from protocol import limits
from protocol.wire import codec
from runtime.common.machine import timeouts
from runtime.common.requests.rates import Rates
from runtime.node.network import bounds
from runtime.node.network.framing import Frames, FrameTooLong, framed
from runtime.node.network.inbox import Inbox
from runtime.node.network.outbox import Outbox

PROTOCOL: Final = "/torpor/direct/1"

log = structlog.stdlib.get_logger("transport")


class Direct:
    """Reads and writes the direct streams. ``open_stream`` opens one to a connected peer. ``hung``
    is called with a connection that accepts no more data."""

    def __init__(
        self,
        inbox: Inbox,
        open_stream: Callable[[str], Awaitable[Any]],
        hung: Callable[[Any], None],
    ) -> None:
        self._inbox: Final = inbox
        self._open: Final = open_stream
        self._hung: Final = hung
        self._rates: Final = Rates[str](bounds.DIRECT_RATE, bounds.DIRECT_BURST, bounds.PEERS)
        self._inbound: dict[str, Any] = {}

    async def on_stream(self, sender: str, stream: Any) -> None:
        """Deliver the messages on an inbound stream until it ends. An older stream of the same peer
        is reset, because it belongs to a connection that the peer has already given up."""
        older = self._inbound.get(sender)
        self._inbound[sender] = stream
        if older is not None:
            await older.reset()
        frames = Frames(stream, limits.MESSAGE_BYTES)
        try:
            while self._inbound.get(sender) is stream:
                self._deliver(sender, await frames.next())
                wait = self._rates.owed(sender, trio.current_time())
                if wait:
                    self._inbox.count("direct_slowed")
                    await trio.sleep(wait)
        except FrameTooLong:
            self._inbox.count("direct_too_long")
        finally:
            if self._inbound.get(sender) is stream:
                del self._inbound[sender]

    def _deliver(self, sender: str, frame: bytes) -> None:
        if self._inbox.banned(sender):
            return
        try:
            message = codec.decode(frame)
        except codec.CodecError as error:
            # Keep reading the stream, because a node of a newer release may send messages that this
            # release does not know.
            self._inbox.count("undecodable")
            log.debug("message not understood", peer=sender, because=str(error))
            return
        self._inbox.message(sender, message)

    async def write(self, peer: str, outbox: Outbox) -> None:
        """Send the messages of the outbox, until cancelled. A stream that fails is opened again."""
        while True:
            try:
                with trio.fail_after(bounds.NEGOTIATION_TIMEOUT):
                    stream = await self._open(peer)
            except Exception as error:
                log.debug("no direct stream", peer=peer, because=repr(error)[:200])
                await trio.sleep(bounds.REOPEN)
                continue
            try:
                await self._send_batches(outbox, stream)
            except trio.TooSlowError:
                self._inbox.count("direct_hung")
                self._hung(stream.muxed_conn)
            except Exception as error:
                log.debug("direct stream ended", peer=peer, because=repr(error)[:200])
            finally:
                await stream.reset()
            await trio.sleep(bounds.REOPEN)

    async def _send_batches(self, outbox: Outbox, stream: Any) -> None:
        while True:
            batch = bytearray()
            message = await outbox.get()
            while message is not None:
                batch += self._encoded(message)
                if len(batch) + limits.MESSAGE_BYTES > bounds.WRITE_BYTES:
                    break
                message = outbox.ready(trio.current_time())
            if batch:
                with timeouts.fail_after(bounds.WRITE_TIMEOUT):
                    await stream.write(bytes(batch))
                self._inbox.count("sent")

    def _encoded(self, message: Any) -> bytes:
        try:
            return framed(codec.encode(message))
        except codec.CodecError as error:
            log.exception("message not sent", kind=type(message).__name__, because=str(error))
            return b""
