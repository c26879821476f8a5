"""A node tracks its load against ``max_databases`` correctly, without scanning all databases."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from protocol.invariants import violations
from protocol.limits import SECOND
from protocol.reconfigure import sleepers
from tests.protocol.several import Several
from tests.protocol.solo import Solo


def test_R63_awake_set_tracks_the_load_and_is_checked_by_the_invariants() -> None:
    world = Solo().awake()
    state = world.node.state
    assert (state.load(), state.awake) == (1, set(state.replicas))
    world = Solo().asleep()
    state = world.node.state
    (incarnation,) = state.replicas
    assert (state.load(), state.awake) == (0, set())
    state.awake.add(incarnation)
    assert any("counted as awake" in violation for violation in violations(state))
    state.awake = {"another"}
    assert "a database without a replica here counts against max_databases" in list(
        violations(state)
    )


def test_database_in_restart_backoff_counts_as_awake() -> None:
    """Otherwise another database would take its slot, and the node would run one too many."""
    solo = Solo().awake()
    for _ in range(2):
        solo.exited(solo.db.incarnation, solo.db.run, "crashed", "signal 9")
    assert (solo.db.state, solo.db.process) == ("waking", "none")
    assert solo.node.state.load() == 1


def polls(databases: int) -> int:
    """Count how often three nodes check in ten seconds whether a sleeping database lacks a
    member."""
    world = Several(3)
    world.run(2 * SECOND)
    for number in range(databases):
        world.query("p1", f"d{number}")
        world.run(2 * SECOND)
    world.run(15 * SECOND)
    assert len(world.state("p1").replicas) == databases
    assert set(world.states().values()) == {"hibernating"}
    curable = sleepers.needs_change
    with patch.object(sleepers, "needs_change", side_effect=curable) as poll:
        world.run(10 * SECOND)
    return poll.call_count


@pytest.mark.slow
def test_repair_poll_cost_does_not_grow_with_sleeping_databases() -> None:
    assert polls(5) == polls(1) > 0
