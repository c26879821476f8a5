"""How a restarted node handles the rows and the data that its previous process has left.

The node under test is p1, in a cluster of p1 to p5. The arguments of ``ScriptedNode`` are the rows
in its store. A store is *whole* if it has everything that its node has ever promised. A *candidate*
is listed in a record, but has not joined the Raft group yet.

An *incarnation* is the id of one database, which a later database of the same name does not share.
Data is *orphaned* if it belongs to none of the node's replicas. A database is *quarantined* if
another one has the same name. An operator *retires* a node to declare it dead for good.
"""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Preference, Record
from tests.protocol.driver import ScriptedNode
from tests.protocol.replica.states import new_generation, unstarted_rows
from tests.protocol.samples import DATABASE, EPOCH, identity_row, member_rows, record
from tests.protocol.states import ready_node

HOUR = 3600 * limits.SECOND
INTERNAL_NAME = "myapp_users"
DATA_OF_THE_DATABASE = ((INTERNAL_NAME, DATABASE),)
"""What a scan of the data directory finds if the database has a directory there."""
RECORD, PROMISE, DIRECTORY = member_rows(record())
OPTIONAL_ROWS = (
    rows.Joining(DATABASE, join=4),
    rows.Unstarted(DATABASE, generation=1, voters=()),
    rows.PreparedDrop(DATABASE, epoch=3),
)

# --- the store's identity -------------------------------------------------------------------------


def test_P62_restart_keeps_the_store_identity_and_extends_the_process_trail() -> None:
    """The *trail* lists the last processes of the store, each with its count of promises, from
    which peers notice if the store is restored from a backup. It is full here, so its oldest entry
    is dropped."""
    trail = tuple(rows.ProcessMark(str(number), number) for number in range(limits.TRAIL))
    before = identity_row("p1", whole=False, life=3, decommissioning=True, trail=trail)
    node = ScriptedNode("p1", before)

    (after,) = node.boot().stored(rows.Identity)

    last_process = rows.ProcessMark(before.process, before.promised)
    assert after == evolve(before, process=after.process, trail=(*trail[1:], last_process))


def test_P63_each_process_has_a_new_id() -> None:
    """Peers tell by this id whether two processes run under one peer id."""
    node = ScriptedNode("p1")

    first = node.boot().sent_one(ms.Heartbeat)
    second = node.boot().sent_one(ms.Heartbeat)

    assert first.process != second.process


@pytest.mark.parametrize("whole", [True, False], ids=["whole", "not whole"])
def test_P60_P61_founding_flag_does_not_change_an_existing_store(whole: bool) -> None:
    """A cluster is founded only once. A node that is started with the flag again must sync like any
    other."""
    node = ScriptedNode("p1", identity_row("p1", whole=whole))

    effects = node.step(ip.Boot, entropy=bytes(32), rows=tuple(node.store.items()), found=True)

    heartbeat = effects.sent_one(ms.Heartbeat)
    assert heartbeat.store == "s1"
    assert heartbeat.whole == whole
    assert heartbeat.syncing


def test_store_of_another_peer_gets_a_new_id_and_is_not_whole() -> None:
    """The data directory was copied from p2, so it lacks whatever p1 has promised."""
    copied = identity_row("p2")
    node = ScriptedNode("p1", copied)

    heartbeat = node.boot().sent_one(ms.Heartbeat)

    assert heartbeat.store != copied.store
    assert not heartbeat.whole


def test_P64_retired_node_halts_at_every_start() -> None:
    """A retirement is final, so the node stores it, and needs no peer to report it again."""
    node = ScriptedNode("p1")
    node.boot()
    node.receive_heartbeat("p2", retired=("p1",))

    assert node.boot().actions(fx.Halt)


# --- the directory --------------------------------------------------------------------------------


def test_P21_restart_keeps_the_root_of_the_directory() -> None:
    """Peers would otherwise sync with this node for ever, or never send it what it lacks."""
    node = ready_node("p5")
    node.receive(ms.RecordUpdate(RECORD), sender="p1")
    before = node.advance(node.config.health_interval).sent_one(ms.Heartbeat).root

    assert node.boot().sent_one(ms.Heartbeat).root == before


def test_P20_restart_marks_the_creations_of_stored_records_as_seen_once() -> None:
    """The previous process may have ended before it wrote that row. Without it, a late record would
    bring the database back after its drop."""
    node = ScriptedNode("p5", RECORD)

    assert node.boot().stored(rows.Seen) == [rows.Seen("s2", upto=1)]
    assert node.boot().stored(rows.Seen) == []


# --- replicas -------------------------------------------------------------------------------------


def test_restart_loads_every_row_of_a_replica() -> None:
    """An incomplete copy, a permission to bootstrap and a prepared drop each decide whether and how
    rqlited may start."""
    joining, unstarted, prepared = OPTIONAL_ROWS
    node = ScriptedNode("p1", RECORD, PROMISE, DIRECTORY, joining, unstarted, prepared)

    node.boot()

    assert node.replica.membership.joining == joining.join
    assert node.replica.process.unstarted == unstarted
    assert node.replica.drop.epoch == prepared.epoch


@pytest.mark.parametrize(
    "stored",
    [
        pytest.param((PROMISE, DIRECTORY), id="dropped"),
        pytest.param((record(members=("p2", "p3", "p4")), PROMISE, DIRECTORY), id="replaced"),
        pytest.param((RECORD, DIRECTORY), id="no promise"),
    ],
)
def test_restart_removes_the_data_and_rows_of_a_former_replica(stored: tuple[Any, ...]) -> None:
    """A replica is resumed only with a promise, and a record that lists this node. The previous
    process may have ended before it could clean up. Another database is not affected."""
    other = record(incarnation="s3-1-00", name="other")
    node = ScriptedNode("p1", *stored, *OPTIONAL_ROWS, *member_rows(other))

    effects = node.boot()

    assert effects.action(fx.RemoveReplica) == fx.RemoveReplica(INTERNAL_NAME, DATABASE)
    assert {key for key in node.store if DATABASE in key} <= {f"record/{DATABASE}"}
    assert list(node.state.replicas) == [other.incarnation]


@pytest.mark.parametrize(
    ("stored", "lost"),
    [
        pytest.param([RECORD], "", id="complete"),
        pytest.param([record(members=("p2", "p3"), candidates=("p1",))], "missing", id="candidate"),
        pytest.param([RECORD, rows.Joining(DATABASE, join=4)], "missing", id="copy begun"),
    ],
)
def test_P54_incomplete_copy_is_still_missing_after_a_restart(stored: list[Any], lost: str) -> None:
    """Its log may be blank, so it must not start or serve like a replica that has all the data."""
    node = ScriptedNode("p1", PROMISE, DIRECTORY, *stored)

    node.boot()

    assert node.replica.membership.lost == lost
    assert bool(node.state.incomplete) == bool(lost)


@pytest.mark.parametrize(
    ("members", "node_timeout", "database_timeout", "check_after"),
    [
        pytest.param(("p1", "p2"), HOUR, -1, limits.DOUBT, id="timeout of the node"),
        pytest.param(("p1", "p2"), 0, HOUR, limits.DOUBT, id="timeout of the database"),
        pytest.param(("p1",), HOUR, -1, 0, id="only voter"),
    ],
)
def test_awake_database_stays_stopped_after_a_restart(
    members: tuple[str, ...], node_timeout: int, database_timeout: int, check_after: int
) -> None:
    """It starts only for a client or another member, and counts as asleep since the record's epoch.
    The node soon checks whether the others run it, and an only voter need not wait for that."""
    preference = Preference(change=1, sleep_after=database_timeout)
    awake = record(phase="active", members=members, candidates=("p4",), preference=preference)
    promise = rows.EpochPromise(DATABASE, EPOCH + 4, holder="")
    node = ScriptedNode("p1", awake, promise, DIRECTORY, hibernation_timeout=node_timeout)

    node.boot()

    assert node.state.load() == 0
    assert node.replica.stopping == EPOCH
    assert node.time_until("doubt") == check_after


@pytest.mark.parametrize(
    ("node_timeout", "database_timeout"),
    [(HOUR, 0), (0, -1)],
    ids=["setting of the database", "setting of the node"],
)
def test_awake_database_that_never_sleeps_starts_after_a_restart(
    node_timeout: int, database_timeout: int
) -> None:
    """A hibernation timeout of 0 means that the database should always run. With -1, the database
    has no timeout of its own."""
    awake = record(phase="active", preference=Preference(change=1, sleep_after=database_timeout))
    node = ScriptedNode("p1", awake, PROMISE, DIRECTORY, hibernation_timeout=node_timeout)

    effects = node.boot_and_sync()

    assert effects.action(fx.Start).mode == "restart"
    assert not node.replica.stopping
    assert node.time_until("doubt") is None


@pytest.mark.parametrize(
    ("phase", "state"),
    [("active", "dropping"), ("hibernating", "dropping"), ("quarantined", "quarantined")],
)
def test_R8_prepared_drop_starts_no_rqlited_after_a_restart_and_is_resolved_later(
    phase: str, state: str
) -> None:
    """The drop may have taken effect, so nobody may use the database. The member requests an epoch,
    because the responses show the outcome."""
    prepared = rows.PreparedDrop(DATABASE, EPOCH + 1)
    node = ready_node("p1", *member_rows(record(phase=phase)), prepared)

    assert node.replica.state == state
    assert node.state.load() == 0
    assert node.advance(limits.PROMISE_WINDOW).sent(ms.PromiseRequest)


def test_hibernating_replica_resumes_without_an_error_or_a_sleep_to_confirm() -> None:
    node = ready_node("p1", RECORD, PROMISE, DIRECTORY)

    assert (node.replica.error, node.replica.stopping) == ("", 0)
    assert node.time_until("recall") is None


def test_H5_fenced_replica_stays_stopped_after_a_restart_and_awaits_a_coordinator() -> None:
    """The coordinator may have been the previous process, and then nobody else would go on."""
    stored = member_rows(record(phase="active", fenced=True))
    node = ScriptedNode("p1", *stored, hibernation_timeout=0)

    assert not node.boot_and_sync().actions(fx.Start)
    assert node.time_until("fenced") is not None


def test_restart_fetches_the_origin_of_a_generation_that_has_not_run_here() -> None:
    """The previous process may have ended during that fetch."""
    node = ScriptedNode("p1", *unstarted_rows(new_generation()))

    assert node.boot().action(fx.Fetch).generation == new_generation().generation


def test_R8_restart_resolves_a_promise_that_may_have_been_for_a_drop() -> None:
    """The store does not say what the epoch was for, and no record shows its outcome."""
    promise = rows.EpochPromise(DATABASE, EPOCH + 1, holder="p2")
    node = ScriptedNode("p1", record(phase="active"), promise, DIRECTORY)

    node.boot()

    assert node.time_until("resolve") is not None


def test_P15_quarantine_error_is_restored_after_a_restart() -> None:
    """The error is not stored, but the status must still say why the database does not run."""
    node = ScriptedNode("p1", *member_rows(record(phase="quarantined")))

    node.boot()

    assert "quarantined" in node.replica.error


# --- data that belongs to no replica --------------------------------------------------------------


@pytest.mark.parametrize(
    ("stored", "live", "removed"),
    [
        pytest.param(record(members=("p2", "p3", "p4")), ("p2", "p3"), True, id="two of three"),
        pytest.param(record(members=("p2", "p3", "p4")), ("p2", "p5"), False, id="one of three"),
        pytest.param(
            record(members=("p2", "p3"), candidates=("p4",)),
            ("p2", "p4"),
            False,
            id="one of two and a candidate",
        ),
        pytest.param(
            record(members=("p2", "p3"), candidates=("p1",)),
            ("p2", "p3"),
            False,
            id="this node is listed",
        ),
    ],
)
def test_data_of_a_non_member_is_removed_only_while_most_members_are_live(
    stored: Record, live: tuple[str, ...], removed: bool
) -> None:
    """Otherwise this data may be the last replica. A node that the record lists keeps its data, and
    is admitted again."""
    node = ScriptedNode("p1", stored)
    node.boot()
    node.step(ip.DataFound, DATA_OF_THE_DATABASE)
    for peer in live:
        node.sync_with(peer)
    node.advance(limits.ORPHAN_GRACE)

    effects = node.step(ip.DataFound, DATA_OF_THE_DATABASE)

    assert bool(effects.actions(fx.RemoveReplica)) == removed
    assert (DATABASE in node.state.orphans) != removed


def test_orphaned_data_is_removed_only_after_every_scan_of_the_grace_period_found_it() -> None:
    """One scan is not trusted, so the period begins again after a scan that has missed the data.
    The database was seen and has no record, so it was dropped. Data that no node knows stays."""
    node = ready_node("p1", rows.Seen("s2", upto=1), cluster=("p1",))
    node.step(ip.DataFound, DATA_OF_THE_DATABASE)
    node.step(ip.DataFound, places=())
    node.advance(limits.ORPHAN_GRACE)

    found_again = node.step(ip.DataFound, DATA_OF_THE_DATABASE)
    node.advance(limits.ORPHAN_GRACE - 1)
    too_early = node.step(ip.DataFound, DATA_OF_THE_DATABASE)
    node.advance(1)
    in_time = node.step(ip.DataFound, ((INTERNAL_NAME, "s9-1-00"), *DATA_OF_THE_DATABASE))

    assert not found_again.all_actions
    assert not too_early.all_actions
    assert in_time.all_actions == [fx.RemoveReplica(INTERNAL_NAME, DATABASE)]


def test_all_live_peers_are_queried_about_all_unknown_data() -> None:
    """A node that has rejoined does not know earlier drops. It does not ask about a database whose
    record or drop it knows, or about a directory whose name is no incarnation."""
    dropped = "s3-1-00"
    unknown = [f"s9-{number}-00" for number in range(1, limits.RECORDS_THAT_FIT + 2)]
    places = tuple((INTERNAL_NAME, name) for name in (DATABASE, dropped, "lost+found", *unknown))
    node = ScriptedNode("p1", record(members=("p2", "p3", "p4")), rows.Seen("s3", upto=1))
    node.boot()
    node.sync_with("p2")
    node.sync_with("p3")

    effects = node.step(ip.DataFound, places)

    assert effects.recipients(ms.SyncWant) == ["p2", "p2", "p3", "p3"]
    assert [name for request in effects.sent(ms.SyncWant) for name in request.want] == unknown * 2


def test_unknown_data_is_removed_only_if_a_peer_reports_its_drop() -> None:
    """Data that no node knows may be the last replica of its database."""
    places = ((INTERNAL_NAME, "s9-1-00"), (INTERNAL_NAME, "s9-2-00"))
    node = ready_node("p1")
    node.step(ip.DataFound, places)
    node.receive(ms.SyncRecords(0, 0, records=(), want=(), dropped=("s9-1-00",)), sender="p2")
    node.advance(limits.ORPHAN_GRACE)

    effects = node.step(ip.DataFound, places)

    assert effects.all_actions == [fx.RemoveReplica(INTERNAL_NAME, "s9-1-00")]
