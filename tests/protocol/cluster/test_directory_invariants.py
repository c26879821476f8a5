"""Property tests of the directory's merge (P20, P21).

Nodes create, update and drop records, while their messages are lost, duplicated and reordered.
After a complete exchange, every directory must equal the merge of the whole history. The tests at
the end inject plausible bugs into the merge, and check that the same properties detect each.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import Any

import pytest
from attrs import define, evolve, field
from hypothesis import HealthCheck, Phase, find, given, settings
from hypothesis import strategies as st

from protocol import limits
from protocol.cluster import digest, directory, directory_sync
from protocol.config import Config
from protocol.ids import Dot, incarnation_id
from protocol.state import clocks
from protocol.state.node import NodeState
from protocol.turn import Turn
from protocol.wire import codec
from protocol.wire.messages import Dropped, RecordUpdate, SyncPage, SyncRecords
from protocol.wire.records import Attempt, Bookmark, Creation, Member, Record, Stamp, Version
from protocol.wire.rows import Seen
from tests.protocol.three import PEERS, STORES, Three

NAMES = 6


@define
class Directories(Three):
    """The directories of three nodes, and everything that was ever written to any of them."""

    creations: int = 0
    facts: dict[str, list[Record]] = field(factory=dict)
    """Every record that was ever written, by incarnation."""
    dropped: set[str] = field(factory=set)

    # The events of a history.

    def create(self, peer: str, store: str, n: int) -> None:
        self.creations += 1
        member = Member("elsewhere", "h", 7001)
        name = f"db{self.creations}"
        creation = Creation(
            incarnation_id(Dot(store, n), f"{self.creations}"),
            "a",
            name,
            1,
            (member,),
            Attempt(1, peer),
        )
        self.write(
            peer, Record(creation, Version(1, 1, 0, store), "active", (member,), Stamp(1, 0, 0))
        )

    def write(self, peer: str, record: Record) -> None:
        self.facts.setdefault(record.incarnation, []).append(record)
        self.turn(peer, lambda turn: turn.broadcast(RecordUpdate(record)))

    def update(self, peer: str, pick: int, members: bool) -> None:
        """Write a newer version of a record, optionally with new members, in a new epoch (P5)."""
        held = sorted(self.states[peer].records)
        if not held:
            return
        record = self.states[peer].records[held[pick % len(held)]]
        epoch = max(version.version.epoch for version in self.facts[record.incarnation]) + 1
        if members:
            stamp = Stamp(
                0, max(version.stamp.epoch for version in self.facts[record.incarnation]) + 1, epoch
            )
            record = evolve(
                record, members=(Member("elsewhere", "h", 7000 + stamp.epoch),), stamp=stamp
            )
        phase = "active" if epoch % 2 else "hibernating"
        self.write(peer, record.at(Version(1, epoch, 0, STORES[peer]), phase))

    def drop(self, peer: str, pick: int) -> None:
        held = sorted(self.states[peer].records)
        if held:
            incarnation = held[pick % len(held)]
            self.dropped.add(incarnation)
            self.turn(peer, lambda turn: turn.broadcast(Dropped(incarnation)))

    # The properties that must hold.

    def expected(self) -> dict[str, Record]:
        """Return the merge of all records that were written and not dropped. It is computed from
        the definition, so that it does not depend on the engine's own merge."""
        joined: dict[str, Record] = {}
        for incarnation, written in self.facts.items():
            if incarnation not in self.dropped:
                latest = max(written, key=lambda record: record.version)
                stamped = max(written, key=lambda record: record.stamp)
                joined[incarnation] = evolve(latest, members=stamped.members, stamp=stamped.stamp)
        return joined

    def monotone(self, before: dict[str, dict[str, Record]], seen: dict[str, set[Dot]]) -> None:
        for peer, state in self.states.items():
            for incarnation, record in before[peer].items():
                now = state.records.get(incarnation)
                if now is None:
                    assert incarnation in self.dropped, "a record is lost that nobody dropped (P20)"
                else:
                    assert (now.version, now.stamp) >= (record.version, record.stamp) or (
                        now.version >= record.version and now.stamp >= record.stamp
                    ), "a record went back"
                    assert now.version >= record.version
                    assert now.stamp >= record.stamp
            assert all(dot in state.context for dot in seen[peer]), "a context forgot (P20)"
            dead = seen[peer] - {record.creation.dot for record in before[peer].values()}
            for record in state.records.values():
                assert record.creation.dot not in dead, "a dropped record came back"


STEP = st.one_of(
    st.tuples(st.just("bear"), st.sampled_from(PEERS)),
    st.tuples(st.just("update"), st.sampled_from(PEERS), st.integers(0, NAMES), st.booleans()),
    st.tuples(st.just("drop"), st.sampled_from(PEERS), st.integers(0, NAMES)),
    st.tuples(st.just("sync"), st.sampled_from(PEERS), st.sampled_from(PEERS)),
    st.tuples(st.just("deliver"), st.integers(0, 60), st.booleans()),
    st.tuples(st.just("deliver"), st.integers(0, 60), st.just(False)),
    st.tuples(st.just("lose"), st.integers(0, 60)),
)
HISTORY = st.lists(STEP, max_size=40)


def happen(history: list[tuple[Any, ...]]) -> Directories:
    """Play the history, and assert after each step that no directory has regressed."""
    all_of = Directories()
    minted = dict.fromkeys(PEERS, 0)
    seen: dict[str, set[Dot]] = {peer: set() for peer in PEERS}
    for kind, *what in history:
        before = {peer: dict(state.records) for peer, state in all_of.states.items()}
        match kind:
            case "bear":
                minted[what[0]] += 1
                all_of.create(what[0], STORES[what[0]], minted[what[0]])
            case "update":
                all_of.update(*what)
            case "drop":
                all_of.drop(*what)
            case "sync":
                if what[0] != what[1]:
                    all_of.sync(*what)
            case "deliver" if all_of.flying:
                at = what[0] % len(all_of.flying)
                message = all_of.flying[at] if what[1] else all_of.flying.pop(at)
                all_of.deliver(*message)
            case "lose" if all_of.flying:
                all_of.flying.pop(what[0] % len(all_of.flying))
            case _:
                pass
        all_of.monotone(before, seen)
        for peer, state in all_of.states.items():
            seen[peer] |= {record.creation.dot for record in state.records.values()}
    return all_of


def converges(history: list[tuple[Any, ...]]) -> None:
    """Assert that a full exchange makes all directories and root digests match the history."""
    all_of = happen(history)
    all_of.exchange()
    for peer, state in all_of.states.items():
        expected = all_of.expected()
        known = {incarnation for other in all_of.states.values() for incarnation in other.records}
        assert set(state.records) == known, f"{peer} has another directory"
        for incarnation, record in state.records.items():
            assert incarnation not in all_of.dropped, "a dropped record is back"
            assert record == expected[incarnation], f"{peer} merged otherwise than the history says"
    assert len({digest.root(state) for state in all_of.states.values()}) == 1, (
        "directories alike, roots not (P21)"
    )
    for incarnation in all_of.expected():
        assert incarnation in all_of.states["p1"].records, (
            "a record is lost that nobody dropped (P20)"
        )


@pytest.mark.slow
@given(HISTORY)
@settings(max_examples=150, deadline=None, suppress_health_check=[HealthCheck.too_slow])
def test_P20_directories_converge_to_the_merge_of_their_history(
    history: list[tuple[Any, ...]],
) -> None:
    converges(history)


@pytest.mark.slow
@given(HISTORY, st.randoms(use_true_random=False))
@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.too_slow])
def test_order_and_duplication_of_updates_do_not_change_the_directory(
    history: list[tuple[Any, ...]], chance: Any
) -> None:
    """The merge is commutative, associative and idempotent. Fresh directories receive the same
    records and drops in different orders, and some of them twice."""
    record_update: list[Any] = []
    source = happen(history)
    for written in source.facts.values():
        record_update += [RecordUpdate(record) for record in written]
    record_update += [Dropped(incarnation) for incarnation in source.dropped]
    roots: set[bytes] = set()
    contexts: set[tuple[Any, ...]] = set()
    for _ in range(3):
        fresh = Directories()
        order = [*record_update, *(update for update in record_update if chance.random() < 0.5)]
        chance.shuffle(order)
        for message in order:
            fresh.deliver("p2", "p1", message)
        roots.add(digest.root(fresh.states["p1"]))
        contexts.add(tuple(fresh.states["p1"].context.rows()))
    assert len(roots) == 1
    assert len(contexts) == 1


def test_P20_record_that_a_peer_has_never_seen_is_not_taken_for_dropped() -> None:
    all_of = Directories()
    all_of.create("p1", "aa", 1)
    all_of.flying.clear()
    all_of.exchange()
    assert all(len(state.records) == 1 for state in all_of.states.values())


def test_P20_gaps_of_aborted_creations_cost_one_run_each() -> None:
    context = clocks.Context()
    for n in range(1, 3001):
        if n % 1000:
            context.add(Dot("aa", n))
    (row,) = context.rows()
    assert (row.upto, row.beyond) == (999, (1001, 1999, 2001, 2999))


def test_two_databases_with_one_creation_number_of_a_cloned_store_both_survive() -> None:
    all_of = Directories()
    all_of.create("p1", "aa", 1)
    all_of.create("p2", "aa", 1)
    all_of.exchange()
    assert all(len(state.records) == 2 for state in all_of.states.values())


def test_digest_tree_keeps_no_trace_of_removed_records() -> None:
    all_of = Directories()
    all_of.create("p1", "aa", 1)
    all_of.create("p1", "aa", 2)
    state = all_of.states["p1"]
    assert len(digest.leaves(state)) == 2 * (1 + digest.SIZE)
    for incarnation in tuple(state.records):
        digest.replace(state, incarnation, None)
    assert digest.leaves(state) == b""
    assert digest.root(state) == digest.root(NodeState(Config("fresh")))


@given(st.binary(max_size=2 * limits.BUCKETS * (1 + digest.SIZE)))
def test_malformed_digest_leaves_are_compared_without_error(theirs: bytes) -> None:
    all_of = Directories()
    all_of.create("p1", "aa", 1)
    state = all_of.states["p1"]
    different = digest.differing(state, theirs)
    assert different == sorted(set(different) & set(range(limits.BUCKETS)))
    assert digest.differing(state, digest.leaves(state)) == []


@pytest.mark.slow
def test_sync_cost_depends_only_on_the_differences() -> None:
    """There are a thousand databases. While p3 was away, ten changed, ten were created and ten were
    dropped. The test counts the messages, and the bytes apart from the digest tree."""
    all_of = Directories()
    for n in range(1, 1001):
        all_of.create("p1", "aa", n)
        for _sender, to, message in all_of.flying:
            all_of.deliver("p1", to, message)
        all_of.flying.clear()
    world = sum(
        len(codec.encode(RecordUpdate(stored))) for stored in all_of.states["p1"].records.values()
    )
    for n in range(10):
        all_of.update("p1", 97 * n, members=False)
        all_of.drop("p1", 13 * n)
        all_of.create("p1", "aa", 1001 + n)
    all_of.flying.clear()
    all_of.sync("p3", "p1")
    sent: list[Any] = []
    while all_of.flying:
        sender, to, message = all_of.flying.pop(0)
        sent.append(message)
        all_of.deliver(sender, to, message)
    assert digest.root(all_of.states["p3"]) == digest.root(all_of.states["p1"])
    assert sum(len(message.records) for message in sent if isinstance(message, SyncRecords)) <= 20
    assert len(sent) <= 100
    size = sum(len(codec.encode(message)) for message in sent)
    changes = size - len(digest.leaves(all_of.states["p1"]))
    assert changes < 30 * 200 < world / 10, (
        f"{changes} bytes for thirty changes in a world of {world}"
    )


def test_sync_messages_fit_the_size_limit_with_the_longest_names() -> None:
    members = tuple(
        Member(f"12D3KooW{n:044d}", "a-host-name." * 20, 65535, 2**40)
        for n in range(limits.MEMBERS)
    )
    creation = Creation(
        f"{'f' * 16}-{2**32}-{'f' * 8}",
        "a" * 63,
        "b" * 63,
        9,
        members,
        Attempt(2**32, members[0].peer),
    )
    record = Record(
        creation, Version(9, 2**32, 2**32, "f" * 16), "hibernating", members, Stamp(9, 2**32, 2**32)
    )
    longest = Bookmark("n" * limits.BOOKMARK_NAME, 2**32, 2**20, 2**40)
    record = evolve(record, bookmarks=(longest,) * 2 * limits.BOOKMARKS)
    assert limits.RECORDS_THAT_FIT * len(codec.encode(record)) <= limits.SYNC_BYTES
    batch = (creation.incarnation,) * limits.SYNC_BATCH
    without_records = codec.encode(SyncRecords(2**32, 2**32, (), batch, ()))
    assert len(without_records) + limits.SYNC_BYTES < limits.MESSAGE_BYTES
    entries = tuple((creation.incarnation, b"x" * digest.SHORT) for _ in range(limits.SYNC_PAGE))
    assert (
        len(
            codec.encode(
                SyncPage(2**32, 99, 255, creation.incarnation, creation.incarnation, entries)
            )
        )
        < limits.MESSAGE_BYTES
    )


# --- injected bugs --------------------------------------------------------------------------------


def arbitrary_tie_break(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug: the record that is merged last wins."""
    patch.setattr(directory, "join", lambda _left, right: right)
    patch.setattr(directory_sync, "join", lambda _left, right: right)


def volatile_fields_in_the_digest(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug: the digest includes state that differs from node to node."""
    replace = digest.replace

    def with_turns(state: NodeState, incarnation: str, row: bytes | None) -> None:
        replace(state, incarnation, row)
        if row is not None:
            leaf = digest.leaf_of(incarnation)
            state.leaves[leaf] = state.leaves.get(leaf, 0) ^ (
                len(state.config.peer + state.store) + ord(state.store[0])
            )

    patch.setattr(digest, "replace", with_turns)


def context_forgotten(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(clocks.Context, "__contains__", lambda _self, _dot: False)


def absence_means_dropped(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug: every record that the node lacks counts as dropped, even if it was never
    seen."""
    patch.setattr(directory, "dropped", lambda state, incarnation: incarnation not in state.records)


def clock_in_the_tie_break(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug: the winner of a merge depends on the clock of the merging node."""
    merge, clock = directory.merge, [0]

    def at_this_time(turn: Turn, record: Record) -> Record | None:
        clock[0] = turn.now
        return merge(turn, record)

    patch.setattr(directory, "merge", at_this_time)
    patch.setattr(directory, "join", lambda left, right: right if clock[0] % 2 else left)


def half_a_hash(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug: all versions of a record have the same digest in a sync page."""
    patch.setattr(
        digest,
        "short",
        lambda _state, incarnation: hashlib.blake2b(incarnation.encode(), digest_size=8).digest(),
    )


def drops_by_name_of_the_number(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug: a creation number counts as seen if any higher one was seen."""
    patch.setattr(
        clocks.Context,
        "__contains__",
        lambda self, dot: any(dot.n <= run[1] for run in self._runs.get(dot.store, ())),
    )


MISTAKES = (
    arbitrary_tie_break,
    volatile_fields_in_the_digest,
    context_forgotten,
    absence_means_dropped,
    clock_in_the_tie_break,
    half_a_hash,
    drops_by_name_of_the_number,
)


@pytest.mark.parametrize("mistake", MISTAKES, ids=[mistake.__name__ for mistake in MISTAKES])
def test_P21_convergence_property_detects_each_injected_merge_bug(
    mistake: Callable[[pytest.MonkeyPatch], None],
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        mistake(patch)

        def broken(history: list[tuple[Any, ...]]) -> bool:
            try:
                converges(history)
            except AssertionError, KeyError:
                return True
            return False

        find(
            HISTORY,
            broken,
            settings=settings(
                max_examples=3000,
                deadline=None,
                database=None,
                derandomize=True,
                phases=[Phase.generate],
            ),
        )


@pytest.mark.parametrize("beyond", [(5, 4), (5, 6, 7, 8), (9, 9, 5, 6), (2, 3)])
def test_context_row_with_unordered_runs_is_rejected(beyond: tuple[int, ...]) -> None:
    with pytest.raises(ValueError, match="no order"):
        clocks.Context().load(Seen("aa", 1, beyond))
