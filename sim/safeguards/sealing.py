"""Safeguards of a seal, each with a switch."""

from __future__ import annotations

from typing import Final
from unittest.mock import patch

from protocol.inputs import Probed, StartProgressed
from protocol.lifecycle import seal, sleep
from protocol.rounds import SleepRound
from protocol.state import Hosted
from protocol.turn import Turn
from protocol.wire.messages import SealAnswer
from sim.safeguards.safeguard import Safeguard
from sim.safeguards.switches import INPUTS, Switch, always, nothing, replaced
from sim.world import resting


def seal_whatever_it_holds(turn: Turn, hosted: Hosted, attempt: SleepRound) -> None:
    sleep.commit(turn, hosted, attempt.index)


def seal_at_once(turn: Turn, hosted: Hosted, _sample: Probed) -> None:
    index = hosted.leaving.index
    answer = SealAnswer(hosted.incarnation, hosted.vote, index, b"alike", hosted.thorough)
    turn.send(hosted.promise.holder, answer)


def has_voted(hosted: Hosted) -> bool:
    return hosted.vote > 0


def ignore_progress() -> Switch:
    return patch.dict(INPUTS, {StartProgressed: nothing})


SEALING: Final[tuple[Safeguard, ...]] = (
    Safeguard(
        "P34",
        "the commit does not wait for the followers",
        replaced(seal, "on_reach_sample", seal_at_once),
        ("sealed_sleep",),
    ),
    Safeguard(
        "P38",
        "a copy that differs is sealed with the others",
        replaced(seal, "_compare", seal_whatever_it_holds),
        ("statement_refused_on_one_member", "copy_set_aside"),
    ),
    Safeguard(
        "F334",
        "a member answers the question of an earlier sleep in the next one",
        replaced(seal, "_compares", has_voted),
        ("asked_in_an_earlier_sleep",),
    ),
    Safeguard("F391", "a start that makes progress is ended", ignore_progress, ("slow_wake",)),
    Safeguard(
        "F392",
        "a member says that it restores its snapshot until its node has seen it ready",
        replaced(resting, "outside_raft", always),
        ("read_until_a_write_is_possible",),
    ),
    Safeguard(
        "F390",
        "the seal is stored beside a file that was not synced",
        replaced(resting, "sync", nothing),
        ("cold_read_after_restart",),
    ),
    Safeguard(
        "F390",
        "the file of an earlier seal is read",
        replaced(resting, "same_seal", always),
        ("cold_read_of_other_files",),
    ),
    Safeguard(
        "F390",
        "a file that has changed since its seal is read",
        replaced(resting, "same_stamp", always),
        ("cold_read_of_other_files",),
    ),
)
