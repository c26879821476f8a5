"""The nodes whose status the tests read, and the ways to read it."""

from __future__ import annotations

from typing import Any

from protocol import limits
from protocol.report import views
from protocol.report.advice import Finding
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Preference, Record
from tests.protocol.driver import ScriptedNode
from tests.protocol.samples import NODES, record
from tests.protocol.states import ready_node

REPLACE_AFTER = 60 * limits.SECOND
FULL_DISK = ms.Condition("disk", "its disk is full")
NO_RQLITED = ms.Condition("rqlited", "it cannot start rqlited")
CLOSED_PORT = ms.Condition("raft-ports", "nobody can connect to it")


def database(members: str, wanted: int = 3, number: int = 1, **fields: Any) -> Record:
    """Return the record of ``myapp/db<number>``. Its members are digits: ``12`` is p1 and p2."""
    return record(
        members=tuple(f"p{digit}" for digit in members),
        preference=Preference(1, "s1", replicas=wanted),
        incarnation=f"s2-{number}-00",
        name=f"db{number}",
        **fields,
    )


def observer(*stored: Any, retired: str = "", name: str = "p5", **settings: Any) -> ScriptedNode:
    """Return a ready node with these rows. The nodes with the digits ``retired`` are retired."""
    gone = [f"p{digit}" for digit in retired]
    cluster = tuple(peer for peer in NODES if peer not in gone)
    usual = {"cluster": cluster, "replace_after": REPLACE_AFTER}
    return ready_node(name, *stored, *map(rows.Retired, gone), **usual | settings)


def findings(node: ScriptedNode, kind: str = "") -> list[Finding]:
    """Return the findings of this kind in the node's status, or all of them."""
    return [each for each in views.node(node.state, node.now).advice if kind in ("", each.kind)]


def problems(node: ScriptedNode) -> list[str]:
    """Return the severity and the kind of each finding, such as ``warning node-down``."""
    return [f"{finding.severity} {finding.kind}" for finding in findings(node)]


def text(node: ScriptedNode, kind: str = "") -> str:
    """Return the findings of this kind, or all of them, with one on each line."""
    return "\n".join(map(str, findings(node, kind)))
