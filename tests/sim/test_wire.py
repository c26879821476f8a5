"""The codec's cache changes nothing but speed."""

from __future__ import annotations

import pytest

from protocol.wire import codec
from protocol.wire.messages import SleepProposal
from sim.world import wire


def test_cached_codec_gives_the_same_results_as_the_codec() -> None:
    for epoch in range(3 * wire.KEPT):  # These are more messages than the cache holds.
        message = SleepProposal("s-1-x", epoch)
        data = wire.encode(message)
        assert data == codec.encode(message) == wire.encode(message)
        assert wire.decode(data) == message
        assert wire.encode(wire.decode(data)) == data


def test_cache_never_returns_the_bytes_of_a_freed_message_for_another() -> None:
    for epoch in range(wire.KEPT):
        assert wire.encode(SleepProposal("s-1-x", epoch)) == codec.encode(
            SleepProposal("s-1-x", epoch)
        )


def test_invalid_bytes_are_rejected_every_time() -> None:
    for _ in range(2):
        with pytest.raises(codec.CodecError):
            wire.decode(b"\xff")
