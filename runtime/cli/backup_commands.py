"""``torpor backup``: shows the state of the cluster's backup, or accepts that there is none."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any

import click

from runtime.cli.admin import Admin, json_too, new_table, pass_admin


@click.group()
def backup() -> None:
    """The cluster's continuous backup to a bucket."""


@backup.command()
@json_too
@pass_admin
def status(admin: Admin) -> None:
    """Show each node's bucket, its lag, and its last restore test."""
    answer = admin.request("backup")
    table = new_table("node", "bucket", "lag", "last restore test")
    for node in answer["nodes"]:
        table.add_row(node["name"], *_cells(node))
    notes = ["An operator has waived the backup."] if answer["waived"] else []
    admin.show(answer, *notes, table)


def _cells(node: Mapping[str, Any]) -> tuple[str, str, str]:
    if not node["responds"]:
        return "unknown: it does not respond", "", ""
    if not node["url"]:
        return "none", "", ""
    lag = "unknown" if node["lag_seconds"] is None else f"{node['lag_seconds']:.0f} s"
    if node["skipped"]:
        return node["url"], lag, "skipped: see torpor status"
    if node["tested_at"] is None:
        return node["url"], lag, "none since the node's start"
    at = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(node["tested_at"]))
    return node["url"], lag, f"{at}, {'passed' if node['passed'] else 'failed'}"


@backup.command()
@click.option("--undo", is_flag=True, help="Report a missing backup again.")
@json_too
@pass_admin
def waive(admin: Admin, *, undo: bool) -> None:
    """Accept that this cluster has no backup, so that the status and the alerts stop reporting it.
    This holds for all nodes, until one of them gets a bucket."""
    answer = admin.request("backup waive", undo=undo)
    admin.show(answer, answer["detail"])
