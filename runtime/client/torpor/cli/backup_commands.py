"""``torpor backup``: accepts that the cluster has no backup."""

from __future__ import annotations

import click

from torpor.cli.admin import Admin, pass_admin


@click.group()
def backup() -> None:
    """The cluster's continuous backup to a bucket. torpor status shows its state."""


@backup.command()
@click.option("--undo", is_flag=True, help="Report a missing backup again.")
@pass_admin
def waive(admin: Admin, *, undo: bool) -> None:
    """Accept that this cluster has no backup, so that the status and the alerts stop reporting it.
    This holds for all nodes, until one of them gets a bucket."""
    answer = admin.request("backup waive", undo=undo)
    admin.show(answer, answer["detail"])
