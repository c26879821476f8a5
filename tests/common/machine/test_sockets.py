"""The stream for the node's messages behaves like trio's, but takes fewer turns of the loop."""

from __future__ import annotations

import socket
import struct

import pytest
import trio
from trio.testing import assert_no_checkpoints, wait_all_tasks_blocked

from runtime.common.machine.sockets import PromptStream


def connected() -> tuple[PromptStream, PromptStream]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        ends = socket.create_connection(listener.getsockname()), listener.accept()[0]
    left, right = (trio.SocketStream(trio.socket.from_stdlib_socket(end)) for end in ends)
    return PromptStream(left), PromptStream(right)


async def test_message_is_sent_without_yielding() -> None:
    left, right = connected()
    async with left, right:
        with assert_no_checkpoints():
            await left.send_all(b"lease")
        assert await right.receive_some() == b"lease"


async def test_data_beyond_the_buffer_arrives_whole() -> None:
    left, right = connected()
    data = bytes(range(251)) * 40_000

    async def send() -> None:
        async with left:
            await left.send_all(data)

    async with right, trio.open_nursery() as nursery:
        nursery.start_soon(send)
        assert b"".join([chunk async for chunk in right]) == data


@pytest.mark.parametrize("first", ["send", "receive"])
async def test_reset_by_the_peer_breaks_the_stream(first: str) -> None:
    left, right = connected()
    right.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    await right.aclose()
    async with left:
        await trio.lowlevel.wait_readable(left.socket)
        with pytest.raises(trio.BrokenResourceError):
            await (left.send_all(b"lease") if first == "send" else left.receive_some())


async def test_close_ends_a_waiting_reader_and_all_later_calls() -> None:
    left, right = connected()

    async def receive() -> None:
        with pytest.raises(trio.ClosedResourceError):
            await left.receive_some()

    async with right, trio.open_nursery() as nursery:
        nursery.start_soon(receive)
        await wait_all_tasks_blocked()
        await left.aclose()
    await receive()
    with pytest.raises(trio.ClosedResourceError):
        await left.send_all(b"lease")
