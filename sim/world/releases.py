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
RELEASES: Final = {"old": (OLDEST, OLDEST), "new": (OLDEST, NEW), "later": (NEW, NEW + 1)}


def installed(config: Config, release: str) -> Config:
    """Return the settings of a node that runs this release. An empty ``release`` stands for the
    code as it is, and leaves the settings unchanged."""
    return evolve(config, release=release, protocols=RELEASES[release]) if release else config
