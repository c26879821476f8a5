"""Replaces peer ids with node names, in the output of the ``torpor`` command and of a node."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

_PEER: Final = re.compile(r"(?<![/\w])12D3KooW\w{44}(?![\w-])")
"""Matches a peer id that stands alone. A peer id inside a network address does not match, because
somebody may need to copy that address unchanged."""


def with_names(text: str, names: Mapping[str, str]) -> str:
    """Return the text with each peer id replaced by its node's name from ``names``, if it has
    one."""
    return _PEER.sub(lambda match: names.get(match[0], match[0]), text)
