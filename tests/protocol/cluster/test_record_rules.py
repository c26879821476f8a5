"""What a record contains, how two records are merged, and which database owns a name (P15–P22).

Most tests call the functions of a record directly. In the others the node under test is p1, which
has no replica of a ``remote_record``. An incarnation such as ``s2-1-00`` is the first creation of
the store s2, with a random suffix. A ``Version`` is (generation, epoch, sequence, writer), and the
``Stamp`` of a list of members is (generation, epoch, sequence). The sample record has the version
(1, ``EPOCH``, 0, "s2") and the stamp (1, 3, 1).

A *generation* is one of the successive Raft groups of a database. A *preference* is an operator's
override of the settings for one database. An *attempt* is the ballot number of the round of Paxos
that creates a name. If two databases have one name, the loser is *quarantined*: it is stopped, and
its data is kept.
"""

from __future__ import annotations

from itertools import permutations
from typing import Any

import pytest
from attrs import evolve

from protocol.cluster import directory, placement
from protocol.ids import Dot
from protocol.state.clocks import Context
from protocol.turn import Turn
from protocol.wire import messages as ms
from protocol.wire import records, rows
from protocol.wire.records import Attempt, Member, Preference, Record, Seal, Stamp, Version
from tests.protocol.cluster.states import remote_record, syncing_node
from tests.protocol.samples import DATABASE, EPOCH, member, member_rows, record


def older_namesake() -> Record:
    """Return another database of the sample's name. It was created in a lower attempt than the
    sample, although its incarnation and its version are higher."""
    namesake = remote_record(incarnation="s3-1-00", version=Version(1, 9, 0, "s3"))
    return evolve(namesake, creation=evolve(namesake.creation, attempt=Attempt(1, "p3")))


# --- the contents of a record ---------------------------------------------------------------------


def test_P6_R44_candidates_do_not_count_towards_a_majority() -> None:
    """A candidate has not joined the Raft group, so it has neither a vote nor the data."""
    database = record(members=("p1", "p2", "p3"), candidates=("p4", "p5"))

    assert records.enough(("p1", "p2"), database)
    assert not records.enough(("p1", "p4", "p5", "p9"), database)


def test_database_wants_as_many_members_as_it_was_created_with() -> None:
    """The creation has asked for five replicas but got three. Only an operator's preference changes
    that number, and candidates do not."""
    database = record(replicas=5, candidates=("p4", "p5"))

    assert database.wanted == len(database.creation.members) == 3


@pytest.mark.parametrize(
    "other",
    [
        record(members=("p1", "p2"), candidates=("p3",)),
        record(members=("p1", "p2", "p4")),
        record(preference=Preference(replicas=4)),
    ],
    ids=["a member has not joined", "another member", "more replicas wanted"],
)
def test_membership_key_differs_with_the_members_and_the_wanted_replicas(other: Record) -> None:
    """Databases with the same key are checked for repairs together, so it must have everything that
    says whether a member is missing."""
    assert other.membership != record().membership


def test_IPv6_member_address_has_brackets() -> None:
    """Without them, the port could not be told from the last group of the host."""
    assert Member("p1", host="::1", raft=7001).address == "[::1]:7001"


def test_P54_rejoined_member_has_a_new_raft_node_id() -> None:
    """It has lost its log, so Raft must not take it for the voter that it was."""
    assert member("p1", join=4).node_id(DATABASE) != member("p1").node_id(DATABASE)


@pytest.mark.parametrize(
    ("generation", "epoch", "sequence"),
    [
        pytest.param(1, 3, 2, id="the same epoch counts on"),
        pytest.param(1, 4, 0, id="a later epoch"),
        pytest.param(2, 2, 0, id="a later generation"),
        pytest.param(2, 3, 0, id="the same epoch in a later generation"),
    ],
)
def test_P22_member_list_is_stamped_with_generation_epoch_and_sequence_number(
    generation: int, epoch: int, sequence: int
) -> None:
    """An epoch has one writer, so two different lists never get the same stamp."""
    database = record(version=Version(generation, epoch, 7, "s1"), stamp=Stamp(1, 3, 1))

    changed = database.of((member("p1"), member("p2")))

    assert changed.stamp == Stamp(generation, epoch, sequence)


def test_P34_seal_is_cleared_by_a_later_version_or_a_quarantine() -> None:
    """A seal lets a replica be read without a wake, and is proof of only one particular sleep."""
    sealed = record(seal=Seal(EPOCH, applied=9), preference=Preference(change=1))
    later = Version(1, 9, 0, "s1")

    assert sealed.at(later, "hibernating") == evolve(sealed, version=later, seal=None)
    assert records.quarantined(sealed).seal is None


# --- merging --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "newer_part",
    [
        pytest.param({"preference": Preference(change=2, store="s3")}, id="preference, by store"),
        pytest.param({"preference": Preference(change=3, store="s1")}, id="preference, by change"),
        pytest.param({"stamp": Stamp(1, 3, 2), "members": (member("p1"),)}, id="members"),
        pytest.param({"stamp": Stamp(2, 1, 0), "members": (member("p1"),)}, id="next generation"),
        pytest.param({"phase": "quarantined"}, id="quarantine"),
    ],
)
@pytest.mark.parametrize(
    "version",
    [Version(1, EPOCH, 0, "s2"), Version(1, EPOCH, 0, "s3"), Version(1, EPOCH, 1, "s1")],
    ids=["same version", "later writer", "later sequence"],
)
def test_each_part_of_a_record_is_merged_by_its_own_order(
    newer_part: dict[str, Any], version: Version
) -> None:
    """The preference, the members and a quarantine change independently of the version. So a record
    with a later version must not undo them, in whatever order the two arrive."""
    old = record(preference=Preference(change=2, store="s2", sleep_after=9, replicas=9))
    with_the_part = evolve(old, **newer_part)
    with_the_version = evolve(old, version=version)
    with_both = evolve(old, version=version, **newer_part)

    assert records.join(with_the_part, with_the_version) == with_both
    assert records.join(with_the_version, with_the_part) == with_both


def test_P15_later_generation_ends_a_quarantine() -> None:
    """No other write ends a quarantine, so this is how an operator brings the database back."""
    quarantined = record(phase="quarantined")
    recovered = record(version=Version(generation=2, epoch=1, sequence=0, writer="s1"))

    assert records.join(quarantined, recovered) == recovered
    assert records.join(recovered, quarantined) == recovered


# --- two databases with one name ------------------------------------------------------------------


def test_P15_name_belongs_to_the_newest_of_its_databases_in_any_order_of_arrival() -> None:
    """Every node must choose the same one: that of the highest attempt, and among those the highest
    incarnation."""
    namesakes = (remote_record(), older_namesake(), remote_record(incarnation="s0-1-00"))
    for order in permutations(namesakes):
        node = syncing_node()

        message = ms.SyncRecords(number=0, batch=0, records=order, want=(), dropped=())
        node.receive(message, sender="p2")

        assert node.engine.incarnation("myapp", "users") == DATABASE
        phases = {stored.incarnation: stored.phase for stored in node.state.records.values()}
        assert phases == {
            DATABASE: "hibernating",
            "s3-1-00": "quarantined",
            "s0-1-00": "quarantined",
        }


def test_P15_quarantine_outlasts_the_database_that_has_won_the_name() -> None:
    """Only an operator ends a quarantine, so clients do not suddenly get the loser's data."""
    node = syncing_node(remote_record())
    node.receive(ms.RecordUpdate(older_namesake()), sender="p2")

    node.receive(ms.Dropped(DATABASE), sender="p2")

    assert node.engine.incarnation("myapp", "users") is None
    assert [stored.phase for stored in node.state.living("myapp_users")] == ["quarantined"]


def test_P15_replica_is_quarantined_in_the_step_in_which_the_winners_record_arrives() -> None:
    """The name belongs to the other database from now on, so this replica must not serve it."""
    node = syncing_node(*member_rows(record(incarnation="s0-1-00")))

    node.receive(ms.RecordUpdate(remote_record()), sender="p2")

    assert node.state.replicas["s0-1-00"].state == "quarantined"


def test_P15_merge_returns_a_record_that_loses_its_name_as_quarantined() -> None:
    """The handlers of this step act on the returned record, and must not start that database."""
    node = syncing_node(remote_record())

    merged = directory.merge(Turn(node.state, node.now), older_namesake())

    assert merged == records.quarantined(older_namesake())


def test_R35_application_lists_only_its_own_databases_and_each_name_once() -> None:
    """A tenant must not see another one's names, and clients know names, not incarnations."""
    of_another_app = remote_record(incarnation="s4-1-00", app="other", name="secret")
    node = syncing_node(remote_record(), older_namesake(), of_another_app)

    assert node.engine.databases("myapp") == ("users",)


# --- dropped databases ----------------------------------------------------------------------------


def test_P20_creation_number_counts_as_dropped_only_when_no_database_with_it_is_live() -> None:
    """A cloned store may use one number for several databases. While one of them lives, having seen
    the number does not show that another one was dropped."""
    node = syncing_node()
    node.receive(ms.RecordUpdate(remote_record(incarnation="s2-1-00")), sender="p2")
    node.boot()
    node.receive(ms.RecordUpdate(remote_record(incarnation="s2-1-01", name="clone")), sender="p2")

    node.receive(ms.Dropped("s2-1-00"), sender="p2")
    assert not directory.dropped(node.state, "s2-1-02")

    node.receive(ms.Dropped("s2-1-01"), sender="p2")
    assert directory.dropped(node.state, "s2-1-00")


@pytest.mark.parametrize("stored", [(remote_record(),), ()], ids=["known", "never seen"])
def test_P20_drop_survives_a_restart_whether_or_not_the_record_was_known(
    stored: tuple[Record, ...],
) -> None:
    """A peer that has missed the drop must not bring the database back, and is notified instead."""
    node = syncing_node(*stored)
    node.receive(ms.Dropped(DATABASE), sender="p2")
    node.boot()

    effects = node.receive(ms.RecordUpdate(remote_record()), sender="p3")

    assert effects.messages == [("p3", ms.Dropped(DATABASE))]
    assert not node.state.records


def test_P20_causal_context_stores_exactly_the_creations_seen_in_any_order() -> None:
    """A node takes a database for dropped if it has seen its creation, but has no record of it. So
    one creation too many would drop a living database, and one too few would revive a dropped
    one."""
    for seen in permutations(range(1, 7), 4):
        context = Context()
        for number in seen:
            assert context.add(Dot("s", number))

        restored = Context()
        restored.load(context.row("s"))

        assert {number for number in range(1, 8) if Dot("s", number) in restored} == set(seen)


def test_P10_P11_drop_clears_only_its_own_stored_creation_and_keeps_the_name_promise() -> None:
    """As in Paxos, a later attempt finishes a creation that it finds stored, so the drop deletes
    it. The promised attempt stays, so that the name's next database gets a higher one."""
    attempt = Attempt(9, "p3")
    promise = rows.NamePromise("myapp_users", attempt, record().creation, stored=Attempt(3, "p3"))
    node = syncing_node(promise, older_namesake(), remote_record())

    node.receive(ms.Dropped(older_namesake().incarnation), sender="p2")
    assert node.state.names["myapp_users"] == promise

    node.receive(ms.Dropped(DATABASE), sender="p2")
    assert node.state.names["myapp_users"] == rows.NamePromise("myapp_users", attempt)


# --- the first members ----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("rooms", "expected"),
    [
        pytest.param({"p4": 2, "p3": 3, "p2": 2, "p1": 1}, ["p3", "p2", "p4"], id="four offers"),
        pytest.param({"p2": 1, "p1": 2}, ["p1", "p2"], id="too few offers"),
    ],
)
def test_placement_chooses_distinct_nodes_with_the_most_room(
    rooms: dict[str, int], expected: list[str]
) -> None:
    """Among equal nodes, the one with more free slots is the better place, and the lowest id breaks
    a tie. An offer that has arrived twice must not put two replicas on one node."""
    without_offer = ms.CreateResponse(Attempt(1, "p1"), "myapp", "users", 3, "denied")
    offers = [evolve(without_offer, offer=member(peer), room=room) for peer, room in rooms.items()]

    chosen = placement.choose(syncing_node().state, [*offers, without_offer, *offers], count=3)

    assert chosen == tuple(member(peer) for peer in expected)
