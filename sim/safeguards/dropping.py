"""Safeguards for the drop of a database, each with a switch."""

from __future__ import annotations

from typing import Final
from unittest.mock import patch

from attrs import evolve

from protocol import limits
from protocol.cluster import coordination
from protocol.lifecycle import dropping, leftovers
from protocol.rounds import PromiseRound
from protocol.state import Hosted
from protocol.turn import Turn
from protocol.wire.messages import DropAsk, Withdraw
from sim.safeguards.safeguard import Safeguard
from sim.safeguards.switches import MESSAGES, always, never, replaced


def nobody(*_: object) -> set[str]:
    return set()


def of_no_use(*_: object) -> str:
    return "nothing here needs it"


def whenever_it_comes(turn: Turn, sender: str, message: DropAsk) -> None:
    dropping.on_ask(turn, sender, DropAsk(message.incarnation, turn.now + limits.DROP_FRESH))


def however_late(turn: Turn, sender: str, message: Withdraw) -> None:
    dropping.on_withdraw(turn, sender, evolve(message, until=turn.now + limits.DROP_FRESH))


def ever_absent(turn: Turn, _asked: PromiseRound) -> set[str]:
    return turn.state.retired.union(*(one.absent for one in turn.state.hosted.values()))


def has_withdrawn(hosted: Hosted) -> bool:
    return hosted.withdrawn > 0


def only_granted(asked: PromiseRound) -> set[str]:
    return asked.granted


def all_that_answered(turn: Turn, asked: PromiseRound) -> set[str]:
    return turn.state.retired | asked.refused


def no_time(_turn: Turn) -> int:
    return 0


DROPPING: Final[tuple[Safeguard, ...]] = (
    Safeguard(
        "F164",
        "a drop does not wait until the last leader has lost its lease",
        replaced(dropping, "_lease_wait", no_time),
        ("drop_apart", "drop_apart_long_lease"),
    ),
    Safeguard(
        "F165",
        "a drop that came to nothing takes effect later",
        replaced(coordination, "spared", never),
        ("drop_half_way",),
    ),
    Safeguard(
        "F165",
        "nobody looks after a drop whose coordinator is gone",
        replaced(coordination, "_withdrawn", nobody),
        ("drop_carried_on",),
    ),
    Safeguard(
        "F264",
        "a drop begins although its operator has long given up",
        lambda: patch.dict(MESSAGES, {DropAsk: whenever_it_comes}),
        ("drop_comes_late",),
    ),
    Safeguard(
        "F335",
        "a member withdraws a database long after its drop has failed",
        lambda: patch.dict(MESSAGES, {Withdraw: however_late}),
        ("withdrawal_comes_late",),
    ),
    Safeguard(
        "F336",
        "a member that once had no copy is not asked how a drop has ended",
        replaced(coordination, "mute", ever_absent),
        ("drop_with_a_full_disk",),
    ),
    Safeguard(
        "F339",
        "a withdrawal is stored before its rqlited has ended",
        replaced(Hosted, "withdrawal_stored", property(has_withdrawn)),
        ("killed_while_it_withdraws",),
    ),
    Safeguard(
        "F343",
        "a member that refuses an epoch counts as one that may have withdrawn the database",
        lambda: patch.multiple(coordination, _bound=only_granted, mute=all_that_answered),
        ("drop_settled_despite_a_refusal",),
    ),
    Safeguard(
        "F344",
        "members that serve on leave a failed drop open",
        replaced(dropping, "watch", never),
        ("drop_fails_then_a_member_dies",),
    ),
    Safeguard(
        "F345",
        "a list that has never counted spares a dropped database",
        replaced(coordination, "_just_changed", never),
        ("drop_while_it_grows",),
    ),
    Safeguard(
        "F328",
        "an only member that has lost its store never agrees to a drop",
        replaced(dropping, "_drop_alone", never),
        ("only_member_wiped_is_dropped",),
    ),
)


DROPPING_BENEATH: Final[tuple[Safeguard, ...]] = (
    Safeguard(
        "F80",
        "data goes to the trash that no node knows",
        replaced(leftovers, "_useless", of_no_use),
    ),
    Safeguard(
        "F340",
        "members without a vote drop what the others still serve",
        replaced(coordination, "none_could_serve", always),
    ),
    Safeguard(
        "F346",
        "a member that runs without a vote counts as a voter",
        replaced(coordination, "voteless", nobody),
    ),
    Safeguard(
        "F325",
        "data of a dropped database waits for the next look",
        replaced(leftovers, "on_dropped", never),
    ),
    Safeguard(
        "F328",
        "a member without its store believes an old record",
        replaced(dropping, "_unmerged", nobody),
    ),
)
"""No scenario has data that nobody knows, disks of a size, or most nodes with an old record."""
