"""Computes from a node's state the rows that must be on its disk.

Handlers write each row where they change it. The simulator compares this independent list with the
disk, and so finds a write that a handler forgot.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any

from protocol.state.node import NodeState
from protocol.state.replica import Replica
from protocol.wire.rows import (
    Forgotten,
    Joining,
    PreparedDrop,
    ReplicaDirectory,
    Retired,
)
from protocol.wire.versions import ClusterVersion


def violations(
    state: NodeState, stored: Mapping[str, bytes], decode: Callable[[bytes], Any]
) -> Iterator[str]:
    """Compare the ``stored`` rows with the node's state, and yield a sentence for each row that is
    missing, outdated or surplus. The result is only meaningful while no commit is in progress."""
    wanted = dict(_rows(state))
    for key, row in wanted.items():
        if key not in stored:
            yield f"{key} is not on the disk"
        elif decode(stored[key]) != row:
            yield f"{key} is {row}, and on the disk {decode(stored[key])}"
    for key in stored.keys() - wanted.keys():
        if not key.startswith("seen/"):
            # The rows of the causal context are skipped, because each covers many dots.
            yield f"{key} is on the disk, but not in the node's state"


def _rows(state: NodeState) -> Iterator[tuple[str, Any]]:
    yield "identity", state.identity
    if (versions := state.versions).prepared:
        yield "version", ClusterVersion(versions.prepared, versions.active, versions.release)
    yield from ((f"name/{internal}", promise) for internal, promise in state.names.items())
    yield from ((f"record/{incarnation}", record) for incarnation, record in state.records.items())
    yield from ((f"key/{digest}", key) for digest, key in state.keys.items())
    yield from ((f"limit/{key}", limit) for key, limit in state.quotas.items())
    yield from ((f"known/{peer}", node) for peer, node in state.nodes.items())
    yield from ((f"retired/{peer}", Retired(peer)) for peer in state.retired)
    yield from (
        (f"forgotten/{incarnation}", Forgotten(incarnation)) for incarnation in state.forgotten
    )
    yield from ((f"uploaded/{key}", receipt) for key, receipt in state.receipts.items())
    for replica in state.replicas.values():
        yield from _of_replica(replica)


def _of_replica(replica: Replica) -> Iterator[tuple[str, Any]]:
    incarnation = replica.incarnation
    yield f"promise/{incarnation}", replica.epochs.promise
    yield f"instance/{incarnation}", ReplicaDirectory(incarnation, replica.internal)
    if replica.membership.joining:
        yield f"joining/{incarnation}", Joining(incarnation, replica.membership.joining)
    if replica.process.unstarted is not None:
        yield f"unstarted/{incarnation}", replica.process.unstarted
    if replica.fence.accepted is not None:
        yield f"accepted/{incarnation}", replica.fence.accepted
    if replica.drop_stored:
        yield f"withdrawn/{incarnation}", PreparedDrop(incarnation, replica.drop.epoch)
