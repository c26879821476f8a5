"""``torpor backup waive``: lets an operator accept that the cluster has no backup, which stops the
warnings about that."""

from __future__ import annotations

import click

from torpor.cli.admin import Admin, pass_admin


@click.group()
def backup() -> None:
    """Manage the cluster's continuous backup to a bucket. torpor status shows its state."""


@backup.command()
@click.option("--undo", is_flag=True, help="Report a missing backup again.")
@pass_admin
def waive(admin: Admin, *, undo: bool) -> None:
    """Accept that this cluster has no backup, so that the status and the alerts stop reporting it.
    This applies to all nodes, until one of them is configured with a bucket."""
    answer = admin.request("backup waive", undo=undo)
    admin.show(answer, answer["detail"])
