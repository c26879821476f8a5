"""Ablations of the engine's second lines of defence, which no scenario reaches.

Some are behind other guards of promises, records, names and votes. Some cover what the simulator
does not model: the loss of one replica without its disk (F54). Others need a
message or disk to be lost at one exact moment. ``tests/protocol/test_ablations.py`` tests each.
"""

from __future__ import annotations

from typing import Final

from attrs import evolve

from protocol.cluster import (
    directory,
    directory_sync,
    epochs,
    known_nodes,
    promises,
    replica_status,
    rollback,
)
from protocol.create import coordinator
from protocol.hibernate import voting, wake
from protocol.ids import Peer
from protocol.serve import requests, sealed
from protocol.turn import Turn
from protocol.wire.messages import CreateRequest, ReplicaStatusRequest, SyncDone
from sim.ablations.ablation import Ablation
from sim.ablations.creation import as_requested
from sim.ablations.dropping import DROPPING_BENEATH
from sim.ablations.rebuilding import REBUILDING_BENEATH
from sim.ablations.reconfiguration import RECONFIGURATION_BENEATH
from sim.ablations.switches import (
    all_members,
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
from sim.ablations.tokens import TOKENS_BENEATH


def only_send_status(turn: Turn, sender: Peer, message: ReplicaStatusRequest) -> None:
    replica_status.send(turn, sender, message.incarnation)


def done_after_one_round(turn: Turn, sender: Peer, done: SyncDone) -> None:
    directory_sync.on_sync_done(turn, sender, evolve(done, rest=None))


BENEATH: Final[tuple[Ablation, ...]] = (
    *REBUILDING_BENEATH,
    *DROPPING_BENEATH,
    *RECONFIGURATION_BENEATH,
    *TOKENS_BENEATH,
    Ablation(
        "P10",
        "a drop that was overtaken by a request costs an answer",
        never_send(CreateRequest),
    ),
    Ablation(
        "P33",
        "a member that runs without a quorum wakes no others",
        replaced(wake, "insist", nothing),
    ),
    Ablation("P5", "a fenced epoch is written in", replaced(promises, "next_version", version_in)),
    Ablation("P5", "an epoch below the record's is written in", version_below),
    Ablation("P3", "no epoch is fenced", replaced(promises, "fence", nothing)),
    Ablation(
        "P11",
        "a creation is stored beside a live database",
        replaced(coordinator, "living_other", nothing),
    ),
    Ablation(
        "P11", "what a lost store has promised counts", replaced(known_nodes, "counts", always)
    ),
    Ablation(
        "P11",
        "a coordinator that lost its disk reuses an attempt",
        replaced(coordinator, "_unused", as_requested),
    ),
    Ablation(
        "H6",
        "a creation is stored before a majority holds its origin",
        replaced(coordinator, "_origin_held", always),
    ),
    Ablation(
        "P61",
        "a node that got a sync response does not count as joined",
        replaced(known_nodes, "may_join", nothing),
    ),
    Ablation(
        "P61",
        "the first round counts as the whole directory",
        handled_by(SyncDone, done_after_one_round),
    ),
    Ablation(
        "P32",
        "a coordinator that has promised above commits",
        replaced(voting, "commit", commit_with_any_promise),
    ),
    Ablation("P34", "an acknowledgement of an earlier closing counts", of_any_closing),
    Ablation(
        "F392",
        "a second start says that nothing was written since the seal",
        replaced(sealed, "revoke", sealed.suspend),
    ),
    Ablation("P15", "a later record ends a quarantine", replaced(directory, "join", later_phase)),
    Ablation(
        "F54",
        "a client that waits at a member without data is rejected",
        replaced(requests, "reroute_waiters", nothing),
    ),
    Ablation(
        "P62", "a record of its own betrays no rollback", replaced(rollback, "on_record", never)
    ),
    Ablation(
        "F112",
        "a member that once had no data never counts again",
        handled_by(ReplicaStatusRequest, only_send_status),
    ),
    Ablation(
        "F156",
        "a member that has not joined yet is waited for",
        replaced(epochs, "present", all_members),
    ),
    Ablation(
        "F28",
        "a creation that a response reports is only merged",
        replaced(coordinator, "_learn", directory.merge),
    ),
)
