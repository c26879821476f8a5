"""How the workers of one node reach each other.

A session lives in one worker, and so does the writer of a database, but a request may reach any of
them. So a worker listens on a socket without a file for each of these. Only one process can bind a
name, and the kernel frees it when that process ends: this is the lock that chooses the writer.
Both sides check that the other one is a process of the same user.
"""

from __future__ import annotations

import asyncio
import os
import socket
import struct
from collections.abc import Awaitable, Callable
from typing import Any, Final

import msgspec

from runtime.gateway.calls import Call
from runtime.gateway.problems import ApiError, Retry
from runtime.gateway.sandbox.framing import LENGTH, framed

_CREDENTIALS: Final = struct.Struct("3i")
_GREETING: Final = b"+"
"""A worker sends it before it reads a call. So a call is never lost in a socket that closes."""
_CALL: Final = msgspec.msgpack.Decoder(Call)
_ANSWER: Final = msgspec.msgpack.Decoder(bytes | tuple[str, str, bool, str])
_BACKLOG: Final = 4096


def _address(name: str) -> str:
    return f"\0torpor-{name}"


def _check(writer: asyncio.StreamWriter) -> None:
    """Raises PermissionError."""
    other: Any = writer.get_extra_info("socket")
    found = other.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    if _CREDENTIALS.unpack(found)[1] != os.getuid():
        raise PermissionError("a process of another user")


async def _connect(name: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Raises OSError."""
    ours = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        ours.setblocking(False)
        ours.connect(_address(name))  # at once: nobody has to be waited for, or it fails
        return await asyncio.open_unix_connection(sock=ours)
    except BaseException:
        ours.close()
        raise


async def _receive(reader: asyncio.StreamReader) -> bytes:
    (size,) = LENGTH.unpack(await reader.readexactly(LENGTH.size))
    return await reader.readexactly(size)


class Siblings:
    """``answer``: answers a call that another worker has sent."""

    def __init__(self, answer: Callable[[Call], Awaitable[bytes]]) -> None:
        self._answer = answer
        self._names: dict[str, socket.socket] = {}
        self._serving: set[asyncio.Task[None]] = set()

    def claim(self, name: str) -> bool:
        """Listen under this name from now on. False: another worker does."""
        if name not in self._names:
            listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            try:
                listener.bind(_address(name))
            except OSError:
                listener.close()
                return False
            listener.setblocking(False)
            listener.listen(_BACKLOG)
            self._names[name] = listener
            asyncio.get_running_loop().add_reader(listener.fileno(), self._accept, listener)
        return True

    def release(self, name: str) -> None:
        """Stop listening under this name. Calls that have begun are still answered."""
        if (listener := self._names.pop(name, None)) is not None:
            asyncio.get_running_loop().remove_reader(listener.fileno())
            listener.close()

    async def end(self) -> None:
        """The worker ends: wait until it has answered the calls that it has."""
        for name in [*self._names]:
            self.release(name)
        if self._serving:
            await asyncio.wait(self._serving)

    def _accept(self, listener: socket.socket) -> None:
        try:
            connection, _ = listener.accept()
        except OSError:
            return
        task = asyncio.create_task(self._serve(connection))
        self._serving.add(task)
        task.add_done_callback(self._serving.discard)

    async def _serve(self, connection: socket.socket) -> None:
        reader, writer = await asyncio.open_unix_connection(sock=connection)
        try:
            _check(writer)
            writer.write(_GREETING)
            call = _CALL.decode(await _receive(reader))
            try:
                answer = await self._answer(call)
            except ApiError as error:
                problem = call.failure(error)
                answer = (problem.type, problem.detail, problem.may_have_committed, problem.code)
            writer.writelines(framed(msgspec.msgpack.encode(answer)))
            await writer.drain()
            writer.write_eof()
            await reader.read()  # this process may end only when the response has left it
        except (OSError, asyncio.IncompleteReadError, msgspec.MsgspecError):
            pass  # the other one sees that the connection ends
        finally:
            writer.close()

    async def call(self, name: str, call: Call) -> bytes:
        """The response of the worker with this name, which does not forward the call. Raises
        :class:`Retry` if there is none, or its node does not lead; and :class:`ApiError`."""
        # Processes of one machine share the monotonic clock, so the deadline stays as it is.
        caller = msgspec.structs.replace(call.caller, forwarded=True, charge=None)
        request = msgspec.msgpack.encode(msgspec.structs.replace(call, caller=caller))
        writer, sent = None, False
        try:
            async with asyncio.timeout_at(call.deadline + 1):
                reader, writer = await _connect(name)
                _check(writer)
                await reader.readexactly(len(_GREETING))
                sent = True
                writer.writelines(framed(request))
                answer = _ANSWER.decode(await _receive(reader))
        except TimeoutError:
            raise ApiError("query-timeout", call.too_late, call.writes and sent) from None
        except (OSError, asyncio.IncompleteReadError, msgspec.MsgspecError):
            detail = "a worker of this gateway has ended"
            if sent and not call.repeatable:
                raise ApiError("may-have-committed", detail, True) from None
            call.doubt.exists = call.doubt.exists or (sent and call.writes)
            raise Retry(ApiError("unavailable", detail)) from None
        finally:
            if writer is not None:
                writer.close()
        if isinstance(answer, bytes):
            return answer
        problem = ApiError(*answer[:3], code=answer[3])
        if problem.type != "not-leading":
            raise problem
        call.doubt.exists = call.doubt.exists or problem.may_have_committed
        raise Retry(problem)
