"""Shows nodes by their names, in the output of the command and of a node."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

_PEER: Final = re.compile(r"(?<![/\w])12D3KooW\w{44}(?![\w-])")
"""Matches a peer id that stands alone. One inside an address is not replaced, since somebody may
copy the address."""


def with_names(text: str, names: Mapping[str, str]) -> str:
    """The text, with names in place of peer ids."""
    return _PEER.sub(lambda found: names.get(found[0], found[0]), text)
