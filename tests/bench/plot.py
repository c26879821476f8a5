"""Draws the goodput of ``python -m tests.bench tenants --case overload`` as an SVG image."""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from typing import Final

from tests.bench.figures import Figure

_GOODPUT: Final = re.compile(r"goodput_at_([\d.]+)x")
_WIDTH: Final = 480
_HEIGHT: Final = 280
_LEFT: Final = 56
_RIGHT: Final = _WIDTH - 24
_TOP: Final = 20
_BOTTOM: Final = _HEIGHT - 52
"""These four are the edges of the area between the axes, in pixels."""

# The image has its own background, because a page's theme may differ from that of the browser.
_STYLE: Final = """<style>
svg { --paper: #ffffff; --ink: #1f2328; --grid: #d1d9e0; --line: #0969da }
@media (prefers-color-scheme: dark) {
  svg { --paper: #151b23; --ink: #e6edf3; --grid: #3d444d; --line: #58a6ff }
}
rect { fill: var(--paper) }
text { fill: var(--ink); font: 13px sans-serif; text-anchor: middle }
polyline { fill: none }
circle { fill: var(--line) }
.grid { stroke: var(--grid) }
.offered { stroke: var(--ink); stroke-dasharray: 4 4 }
.goodput { stroke: var(--line); stroke-width: 2.5 }
</style>"""

Pixel = tuple[float, float]


def goodput_svg(figures: Sequence[Figure]) -> str:
    """Return a plot of goodput against offered load, both in multiples of the capacity.

    It uses only the values of ``capacity`` and of each ``goodput_at_Nx``, so these may also be the
    medians of several runs, or be copied from a printed table."""
    (capacity,) = (figure.value for figure in figures if figure.name == "capacity")
    points = sorted(
        (float(match[1]), figure.value)
        for figure in figures
        if (match := _GOODPUT.fullmatch(figure.name))
    )
    most = math.ceil(max(offered for offered, _ in points))

    def pixel(offered: float, goodput: float) -> Pixel:
        x = _LEFT + (_RIGHT - _LEFT) * offered / most
        y = _BOTTOM - (_BOTTOM - _TOP) * goodput / most
        return x, y

    size = f'width="{_WIDTH}" height="{_HEIGHT}"'
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {_WIDTH} {_HEIGHT}">',
        "<title>Goodput against offered load</title>",
        _STYLE,
        f'<rect {size} rx="6"/>',
    ]
    for tick in range(most + 1):
        x, y = pixel(tick, tick)
        parts.append(_line("grid", [(_LEFT, y), (_RIGHT, y)]))
        parts.append(_text(_LEFT - 16, y + 4, f"{tick}×"))
        parts.append(_text(x, _BOTTOM + 18, f"{tick}×"))

    x_title = f"offered load, in multiples of the capacity ({capacity:.0f} requests a second)"
    parts.append(_text((_LEFT + _RIGHT) / 2, _HEIGHT - 12, x_title))
    y_title = _text(-(_TOP + _BOTTOM) / 2, 18, "goodput")
    parts.append(f'<g transform="rotate(-90)">{y_title}</g>')

    parts.append(_line("offered", [pixel(0, 0), pixel(most, most)]))
    parts.append(_text(*pixel(0.68 * most, 0.86 * most), "if all were served"))

    parts.append(_line("goodput", [pixel(*point) for point in points]))
    for offered, goodput in points:
        x, y = pixel(offered, goodput)
        parts.append(f'<circle cx="{x:.0f}" cy="{y:.0f}" r="4"/>')
        parts.append(_text(x + 6, y + 19, f"{goodput:.1f}"))
    return "\n".join([*parts, "</svg>\n"])


def _line(style: str, pixels: Sequence[Pixel]) -> str:
    points = " ".join(f"{x:.0f},{y:.0f}" for x, y in pixels)
    return f'<polyline class="{style}" points="{points}"/>'


def _text(x: float, y: float, text: str) -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}">{text}</text>'
