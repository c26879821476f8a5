"""Prometheus's own tool reads the alerts and the dashboard, and lets each alert fire (R64)."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.console.console_world import CONFIGS, promtool

DAY = 86400
ENDS = "torpor_certificate_expiry_timestamp_seconds"
KNOWN, HEARD = "torpor_peers_known", "torpor_peers_live"
SHORT, REPAIRS = "torpor_databases_underreplicated", "torpor_repairs_in_progress"
FAILED = 'torpor_wakes_failed_total, reason="not-started"'
OURS, THEIRS = 'torpor_requests_total, code="503"', 'torpor_requests_total, code="400"'
WITHIN_1_S, WITHIN_2_S, ALL = (
    f'torpor_request_duration_seconds_bucket, le="{bound}"' for bound in ("1.0", "2.0", "+Inf")
)
STORIES: dict[str, tuple[int, dict[str, Any], dict[str, Any]]] = {
    "NodeDown": (10, {"up": 0}, {"up": 1}),
    "NodeUnheard": (10, {KNOWN: 3, HEARD: 2}, {HEARD: 3}),
    "NodeUnhealthy": (2, {"torpor_peer_unhealthy": 1}, {"torpor_peer_unhealthy": 0}),
    "NoMajority": (3, {KNOWN: 4, HEARD: 2}, {HEARD: 3}),
    "ClockWrong": (2, {"torpor_clock_offset_seconds": 2}, {"torpor_clock_offset_seconds": 0}),
    "ClockUnconfirmed": (5, {"torpor_clock_offset_seconds": "NaN"}, {"torpor_clock_offset_seconds": 0}),
    "DatabasesWithoutQuorum": (1, {"torpor_databases_without_quorum": 1}, {"torpor_databases_without_quorum": 0}),
    "RequestsFail": (3, {OURS: "0+60", THEIRS: "0+600"}, {OURS: "0+6"}),
    "RequestsSlow": (11, {WITHIN_1_S: "0+48", WITHIN_2_S: "0+60", ALL: "0+60"}, {WITHIN_1_S: "0+58"}),
    "CopiesMissing": (10, {SHORT: 1, REPAIRS: 0}, {REPAIRS: 1}),
    "Conflict": (1, {"torpor_databases_in_conflict": 1}, {"torpor_databases_in_conflict": 0}),
    "CertificateEndsSoon": (2, {ENDS: 21 * DAY + 90}, {ENDS: 22 * DAY}),
    "CertificateEnds": (2, {ENDS: 3 * DAY + 90}, {ENDS: 4 * DAY}),
    "DiskFills": (11, {"torpor_disk_free_bytes": "200-1"}, {"torpor_disk_free_bytes": "300-1"}),
    "WritesRefused": (1, {"torpor_writes_refused": 1}, {"torpor_writes_refused": 0}),
    "WakesFail": (3, {FAILED: "0+1"}, {FAILED: 9}),
    "WokenOften": (2, {"torpor_database_hourly_wakes_max": "19+1"}, {"torpor_database_hourly_wakes_max": 20}),
    "NoBackup": (10, {"torpor_backup_missing": 1}, {"torpor_backup_missing": 0}),
    "BucketBehind": (6, {"torpor_bucket_lag_seconds": "0+60"}, {"torpor_bucket_lag_seconds": 1}),
    "BucketLagUnknown": (5, {"torpor_bucket_lag_seconds": "NaN"}, {"torpor_bucket_lag_seconds": 0}),
    "BucketDamaged": (15, {"torpor_bucket_faults": 1}, {"torpor_bucket_faults": 0}),
}  # fmt: skip
"""Alert → the minute in which it fires, for which values, and what has to differ so that it never
does. ``200-1`` is 200, and one less in each minute."""


def labelled(series: str) -> str:
    name, comma, labels = series.partition(",")
    return f'{name}{{job="torpor", instance="a"{comma}{labels}}}'


def repeated(value: object) -> str:
    """The samples of 20 minutes. promtool has no short form for NaN."""
    return " ".join(["NaN"] * 21) if value == "NaN" else f"{value}x20"


def story(alert: str, series: dict[str, Any], firing: dict[int, int]) -> dict[str, Any]:
    """``firing``: minute → how many such alerts fire then."""
    count = f'count(ALERTS{{alertname="Torpor{alert}", alertstate="firing"}}) or vector(0)'
    return {
        "interval": "1m",
        "input_series": [
            {"series": labelled(name), "values": repeated(values)}
            for name, values in series.items()
        ],
        "promql_expr_test": [
            {"expr": count, "eval_time": f"{at}m", "exp_samples": [{"labels": "{}", "value": many}]}
            for at, many in firing.items()
        ],
    }


@pytest.mark.tools
def test_R64_each_alert_fires_after_its_delay_and_only_with_its_cause(tmp_path: Path) -> None:
    promtool("check", "config", CONFIGS / "prometheus.yaml")
    rules = CONFIGS / "alerts.yaml"
    (group,) = yaml.safe_load(rules.read_text())["groups"]
    assert [rule["alert"] for rule in group["rules"]] == [f"Torpor{name}" for name in STORIES]
    tests = []
    for alert, (minute, bad, good) in STORIES.items():
        tests += [story(alert, bad, {minute - 1: 0, minute: 1}), story(alert, bad | good, {20: 0})]
    file = tmp_path / "tests.yaml"
    file.write_text(yaml.safe_dump({"rule_files": [str(rules)], "tests": tests}))
    promtool("test", "rules", file)


@pytest.mark.tools
def test_R64_prometheus_understands_each_query_of_the_dashboard(tmp_path: Path) -> None:
    panels = json.loads((CONFIGS / "dashboard.json").read_text())["panels"]
    rules = [
        {"record": f"p{panel['id']}{target['refId']}", "expr": target["expr"]}
        for panel in panels
        for target in panel["targets"]
    ]
    assert len(rules) >= len(panels) > 10
    file = tmp_path / "rules.yaml"
    text = yaml.safe_dump({"groups": [{"name": "dashboard", "rules": rules}]})
    file.write_text(text.replace("$__rate_interval", "1m"))
    promtool("check", "rules", file)
