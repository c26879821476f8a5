"""Finds the databases whose last writes are on one node alone, before that is retired (F324).

A member that was away may have an older copy for long, since a database that sleeps is not woken to
bring it up to date. An operator who retires a node for one database does not see that of another.
So the ends of the Raft logs are compared, for each database of the node."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from typing import Any, Final

from runtime.cli.admin import Admin, NodeRejected

_CATCHES_UP_S: Final = 2.0
"""A follower has the leader's last entries within this time, if the database runs."""
_LOOK_S: Final = 0.1
_NOTHING: Final = [0, 0]


def only_on(admin: Admin, name: str) -> Iterator[str]:
    """Each as APP/NAME. Raises :class:`NodeRejected` if the node does not answer: it may only stand
    still for a moment."""
    peer = admin.request("peer", peer=name)
    for view in admin.request("databases"):
        members = {one["peer"] for one in view["members"]}
        if peer not in members or view["phase"] == "creating":
            continue
        ends = _ends(admin, view)
        if peer not in ends:
            raise NodeRejected(
                f"{name} is not retired: it does not say which writes it has. Try again; if it is "
                "gone for good, leave out --force"
            )
        last, others = ends[peer], members - {peer}
        runs = others and view["phase"] == "active"
        until = time.monotonic() + (_CATCHES_UP_S if runs else 0)
        while max((ends.get(other, _NOTHING) for other in others), default=_NOTHING) < last:
            if time.monotonic() >= until:
                yield f"{view['app']}/{view['name']}"
                break
            time.sleep(_LOOK_S)
            ends = _ends(admin, view)


def _ends(admin: Admin, view: Mapping[str, Any]) -> dict[str, list[int]]:
    return admin.request("log ends", internal=view["internal"], incarnation=view["incarnation"])
