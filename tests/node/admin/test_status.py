"""The problems of ``torpor status`` and the console, as people read them (R61)."""

from __future__ import annotations

from datetime import datetime

from protocol.limits import SECOND
from protocol.report.advice import Finding
from runtime.node.admin import status

PEER = "12D3KooW" + "x" * 44
NOW = datetime(2026, 3, 2, 14, 4, 30).astimezone().timestamp()


def test_R61_problems_come_worst_first_with_names_and_local_times() -> None:
    down = Finding(
        "warning", "node-down", f"{PEER} is down", "It has no replicas.", PEER, 0, 120 * SECOND
    )
    findings = [
        Finding("info", "a", "Soon"),
        down,
        Finding("critical", "b", "Lost", age=86400 * SECOND),
    ]
    rows = status.problems(findings, {PEER: "db3"}, NOW)
    assert [row["text"] for row in rows] == [
        "Lost since 2026-03-01 14:04.",
        "db3 is down since 14:02. It has no replicas.",
        "Soon.",
    ]
    assert [row["summary"] for row in rows] == ["Lost", "db3 is down", "Soon"]
    assert (rows[1]["node"], rows[1]["since"]) == ("db3", NOW - 120)
