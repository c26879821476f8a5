"""Ablations of the gateway's query path.

These switches change the model of the gateway, not the engine. They show that the design needs each
rule, and that the checks notice its absence. The real gateway's tests cover its own code.
"""

from __future__ import annotations

from typing import Final

from sim import timings
from sim.rqlite.entries import Batch
from sim.world.forwarding import Hops
from sim.world.sessions import Writer
from sim.world.worker import Worker
from tests.ablations.ablation import Ablation
from tests.ablations.sleepers import nobody
from tests.ablations.switches import always, never, replaced


def assume_not_applied(writer: Writer, _batch: Batch, _deadline: int) -> None:
    writer.reject("error")


GATEWAY: Final[tuple[Ablation, ...]] = (
    Ablation(
        "write-once",
        "a batch of an earlier epoch is not fenced",
        replaced(Batch, "fenced", never),
        "stale_writer_is_fenced",
    ),
    Ablation(
        "write-once",
        "a writer does not wait for its local replica",
        replaced(Writer, "_copy_shows", always),
        "follower_stands_in",
    ),
    Ablation(
        "write-once",
        "writes with an unknown outcome are run again",
        replaced(Writer, "_resolve", assume_not_applied),
        "batch_in_doubt",
    ),
    Ablation(
        "stand-in",
        "no follower stands in for the leader's gateway",
        replaced(timings, "DETOUR_AFTER", timings.QUERY_TIMEOUT),
        "follower_stands_in",
    ),
    Ablation(
        "forwarding",
        "the search for the leader waits at a closed gate",
        replaced(Worker, "_may_wait", always),
        "former_leader_does_not_start",
    ),
    Ablation(
        "forwarding",
        "no member relays a query to the leader",
        replaced(Hops, "_possible_relays", nobody),
        "leader_and_follower_apart",
    ),
)
