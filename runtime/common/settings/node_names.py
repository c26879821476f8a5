"""Maps peer ids to readable node names, for display only.

A displayed name identifies exactly one node, so that an operator cannot retire the wrong machine:
nodes with the same name get the end of their peer id appended."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Final

NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,39}")
"""A valid node name. It is too short to be a peer id, and cannot contain ``@``, which separates a
name from the end of an id."""
_END: Final = 8


class Names:
    """Display names. ``known`` returns all peer ids, ours included; ``given`` maps them to the
    names that the nodes announce."""

    def __init__(self, known: Callable[[], Iterable[str]], given: dict[str, str]) -> None:
        self.known = known
        self.given = given

    def shown(self) -> dict[str, str]:
        """Return the display name of each known node, by its peer id."""
        wanted = {peer: self.given.get(peer, "") for peer in self.known()}
        uses = Counter(wanted.values())
        return {
            peer: name if name and uses[name] == 1 else f"{name or 'node'}@{peer[-_END:]}"
            for peer, name in wanted.items()
        }

    def meant(self, text: str) -> list[str]:
        """The peers that an operator may mean by this name."""
        shown = self.shown()
        return [peer for peer in shown if text in (shown[peer], self.given.get(peer))]


def name_of(text: str) -> str:
    """The first part of a text, such as a host's name, that can be the name of a node."""
    found = NAME.search(text)
    return found[0] if found else "node"
