"""Prints tables and styled text with rich. This is separate from :mod:`torpor.cli.output`, because
rich takes long to load, and many commands do not need it."""

from __future__ import annotations

from typing import Any

from rich.console import Console  # noqa: TID251
from rich.text import Text

from torpor.cli.output import escaped


class Screen(Console):
    """A rich console that escapes every string, also in the headings and cells of a table, and
    interprets neither markup nor emoji codes. A caller that builds a ``Text`` must escape it."""

    def __init__(self, **options: Any) -> None:
        super().__init__(markup=False, emoji=False, highlight=False, **options)

    def render_str(self, text: str, **options: Any) -> Text:
        return super().render_str(escaped(text), **options)
