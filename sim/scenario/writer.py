"""Writes a scenario as YAML that ``sim.scenario.loader`` reads back to an equal value.

A failing seed is saved this way, so that it can be read, shrunk, and kept as a regression test.
"""

from __future__ import annotations

import json
from typing import Any, cast

import attrs

from protocol.limits import MILLISECOND, SECOND
from sim.scenario.scenario import Expect, Fault, Machines, Moment, OwnSettings, Scenario, Traffic


def duration(time: int) -> str:
    """Format a time in µs, using the largest of the units s, ms and us that represents it
    exactly."""
    for unit, size in (("s", SECOND), ("ms", MILLISECOND)):
        if time % size == 0:
            return f"{time // size}{unit}" if time else "0"
    return f"{time}us"


_DURATIONS = frozenset(
    (
        "at",
        "until",
        "every",
        "takes",
        "lasts",
        "after",
        "within",
        "hibernation_timeout",
        "stop_timeout",
        "wake_deadline",
        "replace_after",
        "rebalance_after",
        "maintenance",
        "wake_behind",
        "evict_after",
        "health_interval",
        "leader_timeout",
        "skew",
        "flush",
        "slowest",
    )
)


def _scalar(key: str, value: Any) -> str:
    if key in _DURATIONS and isinstance(value, int):
        return duration(value)
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, tuple):
        value = cast("tuple[object, ...]", value)
        items = (_own(item) if isinstance(item, OwnSettings) else str(item) for item in value)
        return "[" + ", ".join(items) + "]"
    if isinstance(value, str):
        return (
            value
            if value.replace("/", "").replace("_", "").isalnum() and not value.isdigit()
            else json.dumps(value)
        )
    return str(value)


def _changed(value: attrs.AttrsInstance, *without: str) -> dict[str, Any]:
    """Return the fields that differ from their defaults, except for those named in ``without``."""
    return {
        field.name: getattr(value, field.name)
        for field in attrs.fields(type(value))
        if field.name not in without and getattr(value, field.name) != field.default
    }


def _flow(parts: dict[str, str]) -> str:
    """Format keys and values as a YAML mapping on one line, as in ``{a: 1, b: 2}``."""
    return "{" + ", ".join(f"{key}: {value}" for key, value in parts.items()) + "}"


def _own(own: OwnSettings) -> str:
    return _flow({key: _scalar(key, value) for key, value in _changed(own).items()})


def _traffic(traffic: Traffic) -> str:
    parts = _changed(traffic)
    return _flow(
        {
            key: _moment(value) if isinstance(value, Moment) else _scalar(key, value)
            for key, value in parts.items()
        }
    )


def _moment(moment: Moment) -> str:
    if not moment.event:
        parts = {"effect": str(moment.nth)}
    else:
        parts = {"event": _scalar("event", moment.event)} | (
            {"nth": str(moment.nth)} if moment.nth != 1 else {}
        )
    return _flow(parts | ({"after": duration(moment.after)} if moment.after else {}))


def _fault(fault: Fault) -> str:
    parts = {
        fault.verb: fault.target,
        "at": duration(fault.at) if isinstance(fault.at, int) else _moment(fault.at),
    }
    for key, value in _changed(fault, "verb", "target", "at").items():
        if key == "lasts":
            parts["for"] = duration(value)
        elif key == "back":
            parts["back"] = "never" if value is None else duration(value)
        else:
            parts[key] = _scalar(key, value)
    return _flow(parts)


_FIELD = {
    "acknowledged": "times",
    "answered": "times",
    "failed": "times",
    "slowest": "within",
    "max_wait": "within",
    "processes": "times",
    "spread": "times",
    "paused": "times",
} | {"starts": "times", "cold": "times", "requests": "times", "files": "times"}
"""Each kind of expectation → the field of :class:`Expect` that holds its value. All other kinds use
``text``."""


def _expect(expect: Expect) -> str:
    field = _FIELD.get(expect.kind, "text")
    value = getattr(expect, field)
    parts = {
        expect.kind: "all" if (expect.kind, value) == ("answered", -1) else _scalar(field, value)
    }
    for key, other in _changed(expect, "kind", field).items():
        parts["and" if key == "other" else key] = _scalar(key, other)
    return _flow(parts)


def entry(item: Fault | Traffic) -> str:
    """Return the YAML of one fault, or of one entry of the workload, as a single line."""
    return _fault(item) if isinstance(item, Fault) else _traffic(item)


def dumps(scenario: Scenario) -> str:
    """Return the YAML of a whole scenario. Fields that have their default values are omitted,
    except for the seed."""
    lines = [f"title: {json.dumps(scenario.title)}"]
    if scenario.story:
        lines.append(f"story: {json.dumps(scenario.story)}")
    if scenario.show != "decisions":
        lines.append(f"show: {scenario.show}")
    lines.append(f"seed: {scenario.seed}")
    if scenario.lasts:
        lines.append(f"lasts: {duration(scenario.lasts)}")
    if scenario.machines != Machines():
        changed = _changed(scenario.machines, *(("names",) if scenario.machines.count else ()))
        lines.append(
            "nodes: " + _flow({key: _scalar(key, value) for key, value in changed.items()})
        )
    for key, items in (
        ("workload", [_traffic(traffic) for traffic in scenario.workload]),
        ("faults", [_fault(fault) for fault in scenario.faults]),
        ("expect", [_expect(expect) for expect in scenario.expect]),
    ):
        if items:
            lines += [f"{key}:", *(f"  - {item}" for item in items)]
    if scenario.final_clients:
        lines.append(f"final_clients: {_scalar('final_clients', scenario.final_clients)}")
    if scenario.digest:
        lines.append(f"digest: {json.dumps(scenario.digest)}")
    return "\n".join(lines) + "\n"
