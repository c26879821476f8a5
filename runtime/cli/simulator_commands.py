"""The commands that the simulator implements: ``torpor plan``, and the timeline of ``torpor inspect
--html``.

The runtime never imports the simulator. So these commands replace their process with ``python -m
sim``."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

import click

from runtime.common.machine.loading import same_release
from torpor.cli.admin import Admin, pass_admin
from torpor.cli.errors import Failed


def _exec_simulator(*arguments: str) -> NoReturn:
    # Without -P, a folder called "sim" in the current directory would be run.
    command = [sys.executable, "-P", "-m", "sim", *arguments]
    os.execve(sys.executable, command, same_release())  # noqa: S606


@click.command(add_help_option=False, context_settings={"ignore_unknown_options": True})
@click.argument("options", nargs=-1, type=click.UNPROCESSED)
@pass_admin
def plan(admin: Admin, options: tuple[str, ...]) -> None:
    """Estimate which machines a given load needs."""
    _exec_simulator("plan", *options, *(["--json"] if admin.as_json else []))


def timeline(admin: Admin, html: Path, database: str, recordings: tuple[Path, ...]) -> NoReturn:
    """Replace this process with the simulator, which writes a timeline to ``html``. A recording
    identifies nodes only by peer id, so their names are fetched from a node if one is reachable."""
    recording_paths = map(str, recordings or [admin.require_node("inspect --html")])
    names: list[str] = []
    with suppress(Failed):
        for node in admin.request("nodes"):
            names += ["--name", node["peer"], node["name"]]
    _exec_simulator(
        "timeline", f"--html={html}", f"--database={database}", *names, "--", *recording_paths
    )
