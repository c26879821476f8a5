"""What each release has written, and every later one must read (P75).

``python -m tests.formats`` writes a folder that is named after the release:

- ``declarations.json``: the fields of all that is sent or stored (:mod:`.declarations`).
- ``messages.json``: one message or row of each tag, as bytes and by field (:mod:`.samples`).
- ``node.tar.gz``: a data directory and its bucket. Their keys were made for it, and open nothing
  else (:mod:`.directory`).
- ``cluster.tar.gz``: the same of three nodes, with tokens and cursors (:mod:`.cluster`).
- ``*.writes``: a history segment from that directory, and in ``segment.json`` what it says.

The tests also write these fixtures for this tree, so the writer and the checks are tested before
the next release. Of 0.2.0 only the archive is kept, to test that its data directory is refused.
Of 0.3.0's declarations and messages only those are kept that are stored, or by which the releases
recognize each other, because no later release runs beside it.

:mod:`.next_release` makes a following release, for the test of a rolling upgrade.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

HERE: Final = Path(__file__).parent
ROOT: Final = HERE.parents[1]


def releases() -> list[Path]:
    """The folder of each release whose formats this tree must read."""
    return sorted(path.parent for path in HERE.glob("*/declarations.json"))
