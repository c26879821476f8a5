"""Second lines of defence in the engine, each with a switch.

No scenario gets to them. Some stand behind other safeguards (P3, P5, P15, P32, P62). Some guard
against what the simulator does not model: there a disk is lost whole and never one replica alone
(F54), and nobody retires a node (P12). Others need one message or disk to be lost at one very
moment (P11, P61). A test of the engine alone notices each of them
(``tests/protocol/test_ablations.py``).
"""

from __future__ import annotations

from typing import Final

from attrs import evolve

from protocol.cluster import directory, directory_sync, membership, promises, rollback, standing
from protocol.ids import Peer
from protocol.lifecycle import creation, forsaken, sealed, serving, sleep, wake
from protocol.turn import Turn
from protocol.wire.messages import CreateRequest, StandingAsk, SyncDone
from sim.safeguards.birth_switches import as_asked
from sim.safeguards.dropping import DROPPING_BENEATH
from sim.safeguards.rebuilding import REBUILDING_BENEATH
from sim.safeguards.safeguard import Safeguard
from sim.safeguards.switches import (
    always,
    commit_with_any_promise,
    handled_by,
    later_phase,
    never,
    never_send,
    nothing,
    of_any_closing,
    replaced,
    version_below,
    version_in,
)


def only_tell(turn: Turn, sender: Peer, message: StandingAsk) -> None:
    standing.tell(turn, sender, message.incarnation)


def done_after_one_round(turn: Turn, sender: Peer, done: SyncDone) -> None:
    directory_sync.on_sync_done(turn, sender, evolve(done, rest=None))


BENEATH: Final[tuple[Safeguard, ...]] = (
    *REBUILDING_BENEATH,
    *DROPPING_BENEATH,
    Safeguard(
        "P10",
        "a drop that was overtaken by a request costs an answer",
        never_send(CreateRequest),
    ),
    Safeguard("P33", "who runs without a quorum calls nobody", replaced(wake, "insist", nothing)),
    Safeguard("P5", "a spent epoch is written in", replaced(promises, "next_version", version_in)),
    Safeguard("P5", "an epoch below the record's is written in", version_below),
    Safeguard("P3", "nobody spends an epoch", replaced(promises, "spend", nothing)),
    Safeguard(
        "P11",
        "a birth is stored beside a living database",
        replaced(creation, "living_other", nothing),
    ),
    Safeguard(
        "P11", "what a lost store has promised counts", replaced(membership, "counts", always)
    ),
    Safeguard(
        "P11", "who lost its disk uses an attempt again", replaced(creation, "_unused", as_asked)
    ),
    Safeguard(
        "P12",
        "a birth whose members are retired keeps its name",
        replaced(forsaken, "forsaken", never),
    ),
    Safeguard(
        "P61",
        "who was answered is not taken to have joined",
        replaced(membership, "may_join", nothing),
    ),
    Safeguard(
        "P61",
        "the first round counts as the whole directory",
        handled_by(SyncDone, done_after_one_round),
    ),
    Safeguard(
        "P32",
        "a coordinator that has promised above commits",
        replaced(sleep, "commit", commit_with_any_promise),
    ),
    Safeguard("P34", "an acknowledgement of an earlier closing counts", of_any_closing),
    Safeguard(
        "F392",
        "a second start says that nothing was written since the seal",
        replaced(sealed, "revoke", sealed.suspend),
    ),
    Safeguard("P15", "a later record ends a quarantine", replaced(directory, "join", later_phase)),
    Safeguard(
        "F54",
        "who waits at a member without its data is refused",
        replaced(serving, "look_elsewhere", nothing),
    ),
    Safeguard(
        "P62", "a record of its own betrays no rollback", replaced(rollback, "on_record", never)
    ),
    Safeguard(
        "F112",
        "a member that had no data once is never reckoned with again",
        handled_by(StandingAsk, only_tell),
    ),
)
