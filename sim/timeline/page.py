"""Writes a timeline as one self-contained HTML file.

Recordings are untrusted, so their texts reach the page only as data, never as markup.
"""

from __future__ import annotations

import json
from importlib.resources import files
from string import Template
from typing import Final

from attrs import Factory, asdict, evolve, frozen

from sim.timeline.story import Row

MAX_ROWS: Final = 50_000
"""The limit on the rows of a page. That many rows are about 15 MB, which a browser opens in a
moment."""


@frozen
class Page:
    title: str
    text: str
    lanes: dict[str, str]
    """Maps each peer id to the name that is shown for it, both above its lane and in the texts."""
    rows: list[Row]
    dated: bool = False
    """Whether the times of the rows are Unix times, as opposed to times since a simulation
    began."""
    notes: list[str] = Factory(list[str])

    def html(self) -> str:
        page = self
        if (excess := len(self.rows) - MAX_ROWS) > 0:
            note = f"The first {excess:,} events are left out. Name one database, or fewer files."
            kept = [*_running(self.rows[:excess]), *self.rows[excess:]]
            page = evolve(self, rows=kept, notes=[*self.notes, note])
        data = json.dumps(asdict(page), separators=(",", ":")).replace("<", "\\u003c")
        html, css, js = (
            files("sim.timeline").joinpath(f"page.{kind}").read_text("utf-8")
            for kind in ("html", "css", "js")
        )
        return Template(html).substitute(style=css, script=js, data=data)


def _running(rows: list[Row]) -> list[Row]:
    """Return those of ``rows`` that show the start of a node or an rqlited which is still running
    at their end. They are kept when the other rows are omitted, so that the page still shows which
    processes run."""
    running: dict[str, dict[str, Row]] = {}
    for row in rows:
        here = running.setdefault(row.node, {})
        if row.kind in ("boot", "start"):
            here[row.database] = row
        elif row.kind == "exit":
            here.pop(row.database, None)
        elif row.kind == "end":
            here.clear()
    return sorted(
        (row for here in running.values() for row in here.values()), key=lambda row: row.at
    )
