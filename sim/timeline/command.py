"""Builds the pages for ``python -m sim timeline`` and for ``python -m sim scenario --html``.
``torpor inspect --html`` runs the first of these commands."""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import Final

from protocol.recording import RecordingError
from sim.scenario import report
from sim.scenario.play import Outcome
from sim.timeline import recordings
from sim.timeline.page import Page
from sim.timeline.story import Row, Story

SHORT: Final = 8
"""A node without a name is shown as this many characters from the end of its peer id."""


class TimelineError(Exception):
    """Raised if the timeline's HTML page cannot be built or written. The message is meant for the
    user."""


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "places",
        nargs="+",
        type=Path,
        metavar="RECORDING",
        help="a .rec file, a directory of them, or a node's data directory; one for each node",
    )
    parser.add_argument(
        "--html", required=True, type=Path, metavar="FILE", help="the HTML file to write"
    )
    parser.add_argument(
        "--database", default="", metavar="APP/NAME", help="show only this database"
    )
    parser.add_argument(
        "--name",
        nargs=2,
        action="append",
        default=[],
        metavar=("PEER", "NAME"),
        help="show the node with this peer id under this name; may be repeated",
    )


def of_recordings(places: list[Path], database: str, names: dict[str, str]) -> Page:
    """Return the page for the recordings in ``places``, limited to ``database`` unless that is
    empty. ``names`` maps peer ids to display names. Raises :class:`TimelineError` if a place has no
    readable recording, or nothing is recorded about the database."""
    try:
        story = recordings.read(places)
    except (RecordingError, OSError) as error:
        raise TimelineError(str(error)) from None
    rows = story.rows(story.align())
    if database:
        if not any(row.database == database for row in rows):
            raise TimelineError(f"nothing about {database} is recorded there")
        rows = [row for row in rows if row.database == database or not (row.database or row.to)]
    named = sorted((names.get(peer, peer[-SHORT:]), peer) for peer in story.spans)
    if unrecorded := [name for name, peer in named if not story.spans[peer]]:
        story.notes.append(
            f"No recording of {', '.join(unrecorded)} was given, so only messages are shown there."
        )
    title = f"What happened to {database}" if database else "What happened"
    text = f"As recorded by {', '.join(name for name, peer in named if story.spans[peer])}."
    return Page(title, text, {peer: name for name, peer in named}, rows, True, story.notes)


def of_scenario(story: Story, outcome: Outcome) -> Page:
    """Return the page for a simulated run, whose steps ``story`` has collected. What happened
    during the checks after the scenario's end is shown only if an invariant was violated."""
    scenario = outcome.scenario
    for line, count in report.grouped(outcome.story):
        if line.kind != "decision":
            story.add(
                Row(
                    line.at,
                    line.node,
                    line.kind,
                    report.event(line, count),
                    line.database,
                    line.because,
                )
            )
        if line.kind == "fault" and story.no_step_since(line.node, line.at):
            story.end(line.node)
    if outcome.broken:
        story.add(Row(outcome.now, "", "fault", "an invariant is violated", because=outcome.broken))
    story.spans = {node: [[0, outcome.now]] for node in sorted(story.spans)}
    rows = [row for row in story.rows({}) if outcome.broken or row.at <= scenario.end]
    verdict = "Everything held." if outcome.held else f"It failed: {outcome.failure}"
    if outcome.stopped_early and outcome.held:
        verdict = "It was stopped early, so the final checks did not run."
    notes = [f"Simulated with the seed {scenario.seed}. {verdict}"]
    return Page(
        scenario.title, scenario.story, {node: node for node in story.spans}, rows, notes=notes
    )


def write(page: Page, path: Path) -> None:
    """Write the page to ``path``, which must be the name of an HTML file, so that a recording is
    never overwritten by mistake. Raises :class:`TimelineError` for any other name, or if the file
    cannot be written."""
    if path.suffix not in (".html", ".htm"):
        raise TimelineError(
            f"--html names the page to write, which has to end in .html; {path} does not"
        )
    try:
        path.write_text(page.html(), "utf-8")
    except OSError as error:
        raise TimelineError(f"{path}: {error.strerror}") from None
