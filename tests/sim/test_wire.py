"""The codec's cache changes nothing but speed."""

from __future__ import annotations

import pytest

from protocol.wire import codec
from protocol.wire.messages import IdleUpdate, SleepProposal
from sim.world import wire


def test_the_same_bytes_and_the_same_messages_as_the_codec() -> None:
    for epoch in range(3 * wire.KEPT):  # more than are remembered
        message = SleepProposal("s-1-x", epoch)
        data = wire.encode(message)
        assert data == codec.encode(message) == wire.encode(message)
        assert wire.decode(data) == message
        assert wire.encode(wire.decode(data)) == data


def test_a_freed_message_never_lends_its_bytes_to_another() -> None:
    for epoch in range(wire.KEPT):
        assert wire.encode(IdleUpdate("s-1-x", epoch, True)) == codec.encode(
            IdleUpdate("s-1-x", epoch, True)
        )


def test_invalid_bytes_are_rejected_every_time() -> None:
    for _ in range(2):
        with pytest.raises(codec.CodecError):
            wire.decode(b"\xff")
