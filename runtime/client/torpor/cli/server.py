"""Loads the commands and functions that ``torpor`` takes from the server's package, if that is
installed."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Any, Final

from torpor.cli.errors import Unusable

_GROUP: Final = "torpor.cli"
"""The entry point group in which the server's package registers its commands. The client cannot
import the server by its name, because an application may have a package ``runtime`` of its own."""


def load(name: str, needed_by: str) -> Any:
    """Load and return the server's entry point ``name``. Raises :class:`Unusable` if the server's
    package is not installed. ``needed_by`` is what the user has typed after ``torpor``, and appears
    in that error."""
    from importlib.metadata import entry_points

    for entry_point in entry_points(group=_GROUP, name=name):
        # `torpor.cli.main.run` blocks the import of trio with a None, but the server needs trio.
        if not sys.modules.get("trio", sys):
            del sys.modules["trio"]
        # A project's own package `runtime` would hide the server's, if `python -m torpor` or
        # PYTHONPATH has put the project first. So move the server's folder to the front.
        file = entry_point.module.replace(".", "/") + ".py"
        sys.path.sort(key=lambda folder: not os.access(Path(folder, file), os.R_OK))
        return entry_point.load()
    raise Unusable(
        f"torpor {needed_by} needs the server, and only the client is installed: on Linux, run "
        "`pip install .` in a clone of Torpor and a new environment; elsewhere, run it in the "
        "container"
    )
