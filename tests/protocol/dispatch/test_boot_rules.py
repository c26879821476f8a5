"""How a restarted node handles the rows and the data that its previous process has left."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.node import Node
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Preference
from tests.protocol.bench import (
    CONFIG,
    EPOCH,
    ID,
    IDENTITY,
    JOINING,
    NAME,
    Bench,
    record,
    replica_rows,
)
from tests.protocol.circumstances import (
    HOUR,
)

FOUND = ((NAME, ID),)
MARKS = (
    rows.Joining(ID, 4),
    rows.Unstarted(ID, 1, ()),
    rows.PreparedDrop(ID, 3),
)


def test_P62_restart_keeps_the_store_identity_and_extends_the_process_trail() -> None:
    trail = tuple(rows.ProcessMark(str(n), n) for n in range(limits.TRAIL))
    before = evolve(JOINING, life=3, decommissioning=True, trail=trail)
    bench = Bench(before)
    after = bench.state.identity
    assert after == evolve(before, process=after.process, trail=(*trail[1:], ("before", 7)))
    assert bench.restarted().first(ms.Heartbeat).process != after.process


@pytest.mark.parametrize("whole", [True, False])
def test_P60_P61_founding_flag_does_not_change_an_existing_store(whole: bool) -> None:
    bench = Bench(evolve(IDENTITY, whole=whole))
    beat = Node(CONFIG).step(evolve(bench.given, found=True)).broadcasts[0]
    assert (beat.store, beat.whole, beat.syncing) == ("s1", whole, True)


def test_store_of_another_peer_gets_a_new_id_and_is_not_whole() -> None:
    beat = Bench(evolve(IDENTITY, peer="p2")).beat()
    assert beat.store != IDENTITY.store
    assert not beat.whole


def test_restart_loads_every_row_of_a_replica() -> None:
    replica = Bench(*replica_rows(), *MARKS).replica
    assert (replica.membership.joining, replica.drop.epoch) == (4, 3)
    assert replica.process.unstarted in MARKS


@pytest.mark.parametrize(
    "stored",
    [replica_rows()[1:], replica_rows("234"), replica_rows()[::2]],
    ids=["dropped", "left", "no promise"],
)
def test_restart_removes_the_data_and_rows_of_a_former_replica(stored: tuple[Any, ...]) -> None:
    bench = Bench(*stored, *MARKS, *replica_rows("123", "s3-1-00", name="other"))
    assert bench.first(fx.RemoveReplica) == fx.RemoveReplica(NAME, ID)
    assert {key for key in bench.disk if ID in key} <= {f"record/{ID}"}
    assert [*bench.state.replicas] == ["s3-1-00"]


@pytest.mark.parametrize(
    ("stored", "lost"),
    [
        (replica_rows(), ""),
        (replica_rows("23+1"), "missing"),
        ((*replica_rows(), rows.Joining(ID, 4)), "missing"),
    ],
)
def test_P54_incomplete_copy_is_still_missing_after_a_restart(
    stored: tuple[Any, ...], lost: str
) -> None:
    bench = Bench(*stored)
    assert bench.replica.membership.lost == lost
    assert bool(bench.state.incomplete) == bool(lost)


@pytest.mark.parametrize(
    ("digits", "timeout", "preferred", "doubt"),
    [
        ("12", HOUR, -1, limits.DOUBT),
        ("12", 0, HOUR, limits.DOUBT),
        ("1+2", HOUR, -1, 0),
        ("12", HOUR, 0, None),
        ("12", 0, -1, None),
    ],
)
def test_awake_database_stays_stopped_after_a_restart_unless_it_never_sleeps(
    digits: str, timeout: int, preferred: int, doubt: int | None
) -> None:
    stored = replica_rows(digits, phase="active", preference=Preference(1, "s2", preferred))
    bench = Bench(*stored, rows.EpochPromise(ID, 9, ""), hibernation_timeout=timeout)
    assert (bench.due("doubt"), bench.state.load()) == (doubt, doubt is None)
    assert bench.replica.stopping == (0 if doubt is None else EPOCH)


@pytest.mark.parametrize(
    ("phase", "state"),
    [("active", "dropping"), ("hibernating", "dropping"), ("quarantined", "quarantined")],
)
def test_R8_prepared_drop_starts_no_rqlited_after_a_restart_and_is_resolved_later(
    phase: str, state: str
) -> None:
    bench = Bench(*replica_rows(phase=phase), rows.PreparedDrop(ID, 6))
    assert (bench.replica.state, bench.state.load()) == (state, 0)
    assert bench.synced().waits(limits.PROMISE_WINDOW).recipients(ms.PromiseRequest)


def test_P15_quarantine_error_is_restored_after_a_restart() -> None:
    assert "quarantined" in Bench(*replica_rows(phase="quarantined")).replica.error


@pytest.mark.parametrize(
    ("digits", "reachable", "goes"),
    [("234", "23", True), ("234", "25", False), ("23+4", "24", False), ("23+1", "23", False)],
)
def test_data_of_a_non_member_is_removed_only_while_most_members_are_live(
    digits: str, reachable: str, goes: bool
) -> None:
    bench = (
        Bench(record(digits)).does(ip.DataFound, FOUND).synced().waits(HOUR).heartbeats(reachable)
    )
    assert ("RemoveReplica" in bench.does(ip.DataFound, FOUND).emitted) == goes
    assert (ID in bench.state.orphans) != goes


def test_orphaned_data_is_removed_only_after_every_scan_of_the_grace_period_found_it() -> None:
    bench = Bench(rows.Seen("s2", 1), others="").does(ip.DataFound, FOUND).does(ip.DataFound, ())
    for pause in (HOUR, limits.ORPHAN_GRACE - 1):
        assert "RemoveReplica" not in bench.does(ip.DataFound, FOUND, after=pause).emitted
    bench.does(ip.DataFound, ((NAME, "s9-1-00"), *FOUND), after=1)
    assert bench.effects.actions == (fx.RemoveReplica(NAME, ID),)


def test_all_live_peers_are_queried_about_all_unknown_data() -> None:
    unknown = [f"s9-{n}-00" for n in range(1, limits.RECORDS_THAT_FIT + 2)]
    places = tuple((NAME, incarnation) for incarnation in (ID, "s3-1-00", "lost+found", *unknown))
    bench = Bench(record("234"), rows.Seen("s3", 1)).merges("23").does(ip.DataFound, places)
    assert [
        incarnation for request in bench.sent(ms.SyncWant) for incarnation in request.want
    ] == unknown * 2
    bench.gets(ms.SyncRecords(0, 0, (), (), (unknown[0],))).does(ip.DataFound, places, after=HOUR)
    assert {action.incarnation for action in bench.effects.actions} == {"s3-1-00", unknown[0]}


def test_P64_retired_node_halts_at_every_start() -> None:
    assert "Halt" in Bench().heartbeats("2", retired=("p1",)).restarted().emitted
