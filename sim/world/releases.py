"""The releases that a scenario can install. They differ in the protocol versions that they speak.

``new`` stands for this release, and ``old`` for the oldest one that can run beside it. While this
one has only one version, ``new`` has a made-up second one, in which nothing changes. ``later``
follows ``new``.
"""

from __future__ import annotations

from typing import Final

from attrs import evolve

from protocol.config import Config
from protocol.wire.versions import NEWEST, OLDEST

NEW: Final = max(NEWEST, OLDEST + 1)
"""The newest protocol version that the release ``new`` speaks."""
RELEASES: Final = {"old": (OLDEST, OLDEST), "new": (OLDEST, NEW), "later": (NEW, NEW + 1)}
"""The name of each release → the oldest and the newest protocol version that it speaks."""


def installed(config: Config, release: str) -> Config:
    """Return ``config`` for a node that runs this release, which is a key of ``RELEASES``. An empty
    ``release`` leaves the real protocol versions of this code in place."""
    return evolve(config, release=release, protocols=RELEASES[release]) if release else config
