"""Helpers for the rules of creation. In their story, a client of p1 requests a database, and p1
coordinates the first attempt."""

from __future__ import annotations

from typing import Any

from attrs import evolve

from protocol.wire import messages as ms
from protocol.wire.records import Attempt, Creation, Member, Record, initial_record
from protocol.wire.rows import NamePromise
from tests.protocol import stories
from tests.protocol.circumstances import comes
from tests.protocol.moments import Change, Moment, Trial, each, node
from tests.protocol.steps import at

NAME = "myapp_users"
EARLIER, FIRST, LATER = Attempt(0, "p1"), Attempt(1, "p1"), Attempt(5, "p1")
RIVAL = Attempt(1, "p4")
"""An attempt that is higher than ``FIRST``, although it has the same number."""


def creation_on(*peers: str, attempt: Attempt = EARLIER, store: str = "aaaa") -> Creation:
    """Return another creation of the same name, with these nodes as its members."""
    members = tuple(Member(peer, f"h{peer}", 7001) for peer in peers)
    return Creation(f"{store}-1-00", "myapp", "users", len(peers), members, attempt)


OTHER, THIRD = creation_on("p3", "p4", "p5"), creation_on("p9", store="ffff")
EXISTING = initial_record(OTHER)


def moment(member: str, effect: str = "", on: type = object) -> Moment:
    return at(stories.created, member, effect, on)


def promised(
    attempt: Attempt, creation: Creation | None = None, stored: Attempt | None = None
) -> Change:
    return node(names={NAME: NamePromise(NAME, attempt, creation, stored)})


def creation(**fields: Any) -> Change:
    return node(creations=each(**fields))


def received(message: Any) -> Change:
    """Deliver this message from p5 just before the step."""

    def change(trial: Trial) -> None:
        given = trial.given
        trial.take(comes("p5", message)).given = given

    return change


def knows(record: Record) -> Change:
    return received(ms.RecordUpdate(record))


OTHER_DROPPED = received(ms.Dropped(OTHER.incarnation))


def requests(sender: str, attempt: Attempt = FIRST, replicas: int = 3) -> Change:
    return comes(sender, ms.CreateRequest(attempt, "myapp", "users", replicas))


def denies(sender: str, **fields: Any) -> Change:
    """Replace the step's input with this node's response to the first attempt. By default, the
    response reports the name as free (a *denial*) and includes an offer."""
    offer = Member(sender, f"h{sender}", 7001)
    usual = ms.CreateResponse(FIRST, "myapp", "users", 3, "denied", offer, room=100)
    return comes(sender, evolve(usual, **fields))
