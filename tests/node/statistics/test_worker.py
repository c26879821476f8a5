"""What a gateway worker reports and logs of the statements that it has served."""

from __future__ import annotations

import cProfile
import json
import math
from types import CodeType

import pytest

from runtime.common.channel import frames
from runtime.common.channel.tally import Tally
from runtime.common.channel.worker_config import WorkerConfig
from runtime.common.requests.calls import Call, Caller
from runtime.common.sql.messages import Statement
from runtime.gateway.api import metrics
from runtime.gateway.api.metrics import STATEMENTS_OF_DATABASE, TALLIES, RequestMetrics
from runtime.gateway.log import Log

CALL = Call(Caller("shop"), "0" * 16, "query", b"", 30, 30)


@pytest.fixture(autouse=True)
def unlimited(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the counts would depend on the speed of the machine."""
    monkeypatch.setattr(metrics, "_CACHED_S", math.inf)


class Worker:
    def __init__(self, slow_query_s: float = 1.0) -> None:
        self.sent: list[bytes] = []
        config = WorkerConfig({}, slow_query_s=slow_query_s)
        self.metrics = RequestMetrics(
            config, lambda served: self.sent.append(frames.encode(served)), Log("info", 0)
        )

    def record(self, sql: str, seconds: float = 0.5, error: str = "", database: str = "d") -> None:
        self.metrics.record(CALL, database, [Statement(sql, "select")], seconds, error)

    def reported(self) -> list[Tally]:
        self.metrics.report()
        databases = [row for frame in self.sent for row in frames.decode(frame).statements]
        return [tally for database in databases for tally in database.by_id.values()]


def test_names_are_reported_only_of_a_statement_that_has_succeeded() -> None:
    worker = Worker()
    worker.record("SELECT a FROM t WHERE b = 1", 0.5, "busy")
    worker.record("SELECT a FROM t WHERE b = 2", 0.25)
    worker.record("SELECT a FROM t WHERE b = 3", 0.125, "busy")
    worker.record("SELECT a FROM t WHERE b = secret", 0.5, "sql-error")
    assert worker.reported() == [
        Tally("SELECT a FROM t WHERE b = ?", 3, 2, 0.875, 0.5),
        Tally("SELECT _ FROM _ WHERE _ = _", 1, 1, 0.5, 0.5),
    ]


def test_a_flood_of_statements_is_counted_in_bounded_reports() -> None:
    worker = Worker()
    for number in range(2 * STATEMENTS_OF_DATABASE):
        worker.record(f"SELECT a{number}")
    assert len(worker.reported()) == STATEMENTS_OF_DATABASE + 1
    for number in range(3 * TALLIES):
        worker.record("SELECT " + "😀" * 2000, database=f"d{number}")
    assert max(map(len, worker.sent)) < frames.FRAME_BYTES / 4
    total = sum(tally.requests for tally in worker.reported())
    assert total == 2 * STATEMENTS_OF_DATABASE + 3 * TALLIES


def test_a_slow_query_is_logged_without_names_or_values(capfd: pytest.CaptureFixture[str]) -> None:
    worker = Worker()
    worker.record("SELECT 1", 0.999)
    worker.record("SELECT secret FROM secret WHERE a = 'secret'", 1.5)
    Worker(slow_query_s=0).record("SELECT 1", 100)
    line = json.loads(written := capfd.readouterr().err)
    assert (line["event"], line["database"], line["ms"]) == ("slow query", "shop/d", 1500)
    assert line["statement"] == "SELECT _ FROM _ WHERE _ = ?"
    assert "secret" not in written


def test_a_known_statement_is_recorded_with_two_python_calls() -> None:
    record, statements = Worker().metrics.record, [Statement("SELECT 1", "select")]
    record(CALL, "d", statements, 0.1, "")
    profile = cProfile.Profile()
    profile.runcall(record, CALL, "d", statements, 0.1, "")
    calls = [entry.callcount for entry in profile.getstats() if isinstance(entry.code, CodeType)]
    assert sum(calls) == 2


def test_application_that_spends_its_time_for_normalizing_counts_only_by_database(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """New texts take milliseconds each, which would hold up the other applications."""
    monkeypatch.setattr(metrics, "_CACHED_S", 0.0)
    monkeypatch.setattr(metrics, "NORMALIZING", 1e-12)
    worker = Worker()
    for column in "abc":
        worker.record(f"SELECT {column}")
    other = Call(Caller("blog"), "0" * 16, "query", b"", 30, 30)
    worker.metrics.record(other, "d", [Statement("SELECT d", "select")], 0.5, "")
    counts = [(tally.text, tally.requests) for tally in worker.reported()]
    assert counts == [("SELECT a", 1), ("", 2), ("SELECT d", 1)]
