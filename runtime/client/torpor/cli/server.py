"""Finds the parts of the command that the server's package provides."""

from __future__ import annotations

import sys
from typing import Any, Final

from torpor.cli.errors import Unusable

_GROUP: Final = "torpor.cli"
"""The group of the server's entry points. The client cannot import the server by its name, because
an application may have a package ``runtime`` of its own."""


def load(name: str, needed_by: str) -> Any:
    """Return the object of an entry point. Raises :class:`Unusable` without the server.
    ``needed_by`` is what the user has typed after ``torpor``, and appears in that error."""
    from importlib.metadata import entry_points

    for entry_point in entry_points(group=_GROUP, name=name):
        if not sys.modules.get("trio", sys):  # See `torpor.cli.main.run`.
            del sys.modules["trio"]
        return entry_point.load()
    raise Unusable(
        f"torpor {needed_by} needs the server, and only the client is installed: on Linux, install "
        "all wheels of `make dist`; elsewhere, run it in the container"
    )
