"""Which batches of a log are delivered. The log also has those of writers that were fenced."""

from __future__ import annotations

import pytest

from protocol.wire.records import Position
from runtime.node.changes import log
from runtime.node.history import commands
from runtime.node.history.commands import LoggedBatch
from runtime.node.history.errors import Gap
from runtime.node.history.segment import Write
from torpor.cli.webhooks import signature

START = log.Cursor("db", 1, 0, 0)


def page(monkeypatch: pytest.MonkeyPatch, batches: list[tuple[int, int]], count: int) -> log.Page:
    """Read a log that has a batch for each (epoch, number), of a replica that has counted
    ``count``."""
    descriptions = [{"effect": {"reload": ["t"]}}]
    monkeypatch.setattr(commands, "batch", lambda command: LoggedBatch(*command, descriptions))
    writes = [Write(index=n, time=0, command=bytes(one)) for n, one in enumerate(batches, 1)]
    found: dict[int, log._Logged] = {}
    log._add(found, writes, 1, START.number)
    return log._page(START, found, count, Position(1, len(writes)), log.PAGE_BYTES)


@pytest.mark.parametrize(
    ("batches", "delivered"),
    [
        ([(1, 0), (1, 1), (2, 1), (2, 2)], ["1.1", "1.3", "1.4"]),
        ([(1, 0), (2, 1), (1, 1), (2, 2)], ["1.1", "1.2", "1.4"]),
    ],
)
def test_of_two_batches_with_one_number_the_newer_writers_is_delivered(
    monkeypatch: pytest.MonkeyPatch, batches: list[tuple[int, int]], delivered: list[str]
) -> None:
    assert [batch.position for batch in page(monkeypatch, batches, 3).batches] == delivered


def test_batch_that_the_replica_has_not_counted_is_held_back_and_read_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    found = page(monkeypatch, [(1, 0), (1, 1)], 1)
    assert (len(found.batches), found.cursor) == (1, log.Cursor("db", 1, 1, 1))


def test_missing_number_is_a_gap(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(Gap):
        page(monkeypatch, [(1, 0), (1, 2)], 3)


def test_webhook_signature_is_that_of_the_standards_test_vector() -> None:
    secret = bytes.fromhex("31f290f6bf06298aab4f08d43c3f082cf648a362da2da4b0")
    signed = signature(secret, "msg_p5jXN8AQM9LWM0D4loKWxJek", 1614265330, b'{"test": 2432232314}')
    assert signed == "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="
