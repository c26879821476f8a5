"""Maps peer ids to readable node names, for display only.

A displayed name identifies exactly one node, so that an operator cannot retire the wrong machine:
nodes with the same name get the end of their peer id appended."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Final

NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,39}")
"""Matches a valid node name. A name is too short to be mistaken for a peer id. It cannot contain
``@``, which joins an ambiguous name to the end of a peer id."""
_SUFFIX_CHARACTERS: Final = 8


class Names:
    """Gives each node a unique name for display. ``known`` returns the peer ids of all nodes,
    including this one. ``given`` maps peer ids to the names that the nodes have announced."""

    def __init__(self, known: Callable[[], Iterable[str]], given: dict[str, str]) -> None:
        self.known = known
        self.given = given

    def shown(self) -> dict[str, str]:
        """Return the display name of each known node, by its peer id."""
        wanted = {peer: self.given.get(peer, "") for peer in self.known()}
        uses = Counter(wanted.values())
        return {
            peer: name
            if name and uses[name] == 1
            else f"{name or 'node'}@{peer[-_SUFFIX_CHARACTERS:]}"
            for peer, name in wanted.items()
        }

    def meant(self, text: str) -> list[str]:
        """Return the peer ids of all nodes whose display name or announced name is ``text``."""
        shown = self.shown()
        return [peer for peer in shown if text in (shown[peer], self.given.get(peer))]


def name_of(text: str) -> str:
    """Return the first substring of ``text``, such as a host name, that is a valid node name, or
    ``node`` if there is none."""
    match = NAME.search(text)
    return match[0] if match else "node"
