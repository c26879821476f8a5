"""Patches libp2p's frame I/O, so that a frame that has arrived is read without yielding.

libp2p yields to the scheduler for every lock, even a free one, and for every few bytes. On a busy
event loop that delayed messages by seconds, and nodes could no longer agree on anything."""

from __future__ import annotations

import struct
from contextlib import suppress
from typing import Any, Final

import trio
from libp2p.io.exceptions import ConnectionClosedError
from libp2p.io.trio import TrioTCPStream
from libp2p.network.connection import swarm_connection
from libp2p.network.stream import net_stream
from libp2p.network.stream.exceptions import StreamReset
from libp2p.stream_muxer import muxer_multistream
from libp2p.stream_muxer.rw_lock import ReadWriteLock
from libp2p.stream_muxer.yamux import yamux
from libp2p.transport.tcp import tcp as libp2p_tcp

from runtime.common.machine import timeouts
from runtime.common.machine.sockets import PromptStream
from runtime.node.network import bounds


class Lock:
    """A lock that is taken at once if it is free. trio's own lock lets all other tasks run
    first."""

    def __init__(self) -> None:
        self._lock: Final = trio.Lock()

        self.release: Final = self._lock.release

    async def acquire(self) -> None:
        try:
            self._lock.acquire_nowait()
        except trio.WouldBlock:
            await self._lock.acquire()

    async def __aenter__(self) -> None:
        await self.acquire()

    async def __aexit__(self, *_error: object) -> None:
        self.release()


class Socket(TrioTCPStream):
    """A TCP stream that reads all that has arrived, up to ``bounds.READ_BYTES``, and serves later
    reads from that buffer without yielding. The bound also limits how long one peer can keep the
    event loop busy before other tasks run."""

    def __init__(self, stream: trio.SocketStream) -> None:
        super().__init__(stream)
        self.stream: Any = PromptStream(stream)
        self.read_lock: Any = Lock()
        self.write_lock: Any = Lock()
        self._arrived = bytearray()

    async def read(self, n: int | None = None) -> bytes:
        if not self._arrived and n != 0:
            self._arrived += await super().read(bounds.READ_BYTES)
        data = bytes(self._arrived[:n])
        del self._arrived[:n]
        return data


class Stream(yamux.YamuxStream):
    """A yamux stream whose reader yields to other tasks after every ``bounds.YIELD_BYTES``, so that
    a flood on one stream does not block the event loop.

    It sends the peer a window update only after half of the window has been read. libp2p sends one
    after each read, so each received message would cause several frames in return."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.window_lock: Any = Lock()
        self.rw_lock: Any = ReadWriteLock()
        self.rw_lock._writer_lock = Lock()
        self._read_since_yield = 0

    async def _auto_tune_and_send_window_update(self, *, bytes_read: int = 0) -> None:
        self._pending_recv_release += bytes_read
        if self._pending_recv_release >= yamux.DEFAULT_WINDOW_SIZE // 2:
            released = self._pending_recv_release
            self._pending_recv_release = 0
            self.recv_window += released
            await self.send_window_update(released)
        self._read_since_yield += bytes_read

    async def read(self, n: int | None = -1) -> bytes:
        # Yield before a read and not after it, so that what has been read is not held back.
        if self._read_since_yield >= bounds.YIELD_BYTES:
            self._read_since_yield = 0
            await trio.lowlevel.checkpoint()
        return await super().read(n)


class Wrapped(net_stream.NetStream):
    """The stream that libp2p passes to protocol handlers, with a :class:`Lock` that does not yield
    when it is free.

    Closing or resetting it ends both directions, and never waits or raises. libp2p frees a stream
    only after it has sent the last frame, so a caller that was cancelled left it behind."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._state_lock: Any = Lock()

    async def write(self, data: bytes) -> None:
        try:
            await super().write(data)
        except StreamReset:
            await self.reset()  # gossipsub abandons a stream whose first write has failed.
            raise

    async def close(self) -> None:
        self._end(yamux.FLAG_FIN)

    async def reset(self) -> None:
        self._end(yamux.FLAG_RST)

    def _end(self, flag: int) -> None:
        stream: Any = self.muxed_stream
        stream.conn.end_stream(stream, flag)
        if self.swarm_conn is not None:
            self.swarm_conn.remove_stream(self)


class Muxer(yamux.Yamux):
    """A yamux multiplexer that either sends each frame completely, or ends the connection.

    libp2p encrypts a frame and then waits until it is sent. If the caller is cancelled in between,
    the ciphers of the two sides are out of step for good: the peer cannot decrypt any more, and
    everything that is sent to it later is lost without an error."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.streams_lock: Any = Lock()
        self._write_lock: Any = Lock()

    async def _write_frame(self, data: bytes) -> None:
        # Nothing is encrypted yet, so a caller may be cancelled while it waits for the lock.
        async with self._write_lock:
            if self.event_shutting_down.is_set():
                raise ConnectionClosedError("the connection has ended")
            with timeouts.move_on_after(bounds.WRITE_TIMEOUT, shield=True):
                await self.secured_conn.write(data)
                return
            await self.cut()
        # If the caller's own timeout has passed as well, its cancellation comes first.
        await trio.lowlevel.checkpoint_if_cancelled()
        raise ConnectionClosedError("the peer takes no data")

    def end_stream(self, stream: Stream, flag: int) -> None:
        """Free a stream at once, and send its last frame, with ``flag``, in the background."""
        if not stream.closed and self._nursery is not None:
            # RuntimeError means that the connection has ended, and that its nursery is closed.
            with suppress(RuntimeError):
                self._nursery.start_soon(self._write_last_frame, stream.stream_id, flag)
        stream.closed = True
        # Wake the stream's reader. libp2p discards the event on which it waits without setting it,
        # so the reader would count against `bounds.STREAMS_PER_PEER` for ever.
        if (arrived := self.stream_events.get(stream.stream_id)) is not None:
            arrived.set()
        self.stream_buffers.pop(stream.stream_id, None)
        self._finalize_stream_locked(stream, fully_closed=True)

    async def _write_last_frame(self, stream_id: int, flag: int) -> None:
        header = (0, yamux.TYPE_WINDOW_UPDATE, flag, stream_id, 0)
        with suppress(Exception):  # If the connection has failed, the peer frees all its streams.
            await self._write_frame(struct.pack(yamux.YAMUX_HEADER_FORMAT, *header))

    async def cut(self) -> None:
        """Close the connection without sending yamux's closing frame, which would block if the peer
        hangs. The task that reads from the connection then frees its other resources."""
        self.event_shutting_down.set()
        with trio.CancelScope(shield=True), suppress(Exception):
            await self.secured_conn.close()


# libp2p instantiates its own classes whatever it is configured with, so they are replaced in its
# modules.
_muxers: Any = muxer_multistream
_muxers.Yamux = Muxer
_yamux: Any = yamux
_yamux.YamuxStream = Stream
_connections: Any = swarm_connection
_connections.NetStream = Wrapped
_tcp: Any = libp2p_tcp
_tcp.TrioTCPStream = Socket
