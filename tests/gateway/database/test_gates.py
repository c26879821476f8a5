"""A node may vote for hibernation only when its gates report no query in flight (P30). These tests
use plain objects, without a process or a real clock."""

from __future__ import annotations

import time

import hypothesis.strategies as st
import pytest
from hypothesis import given, settings
from hypothesis.stateful import Bundle, RuleBasedStateMachine, consumes, invariant, rule

from protocol.limits import READ_LEASE, SECOND
from protocol.workers import GateAck, LeaseGranted, Used
from runtime.common.channel.frames import Gate, Hold
from runtime.gateway.database.gates import REPORT_S, Gates, Permit
from tests.gateway.database.permits import in_flight

LEASE_S = 5.0


class Station:
    """Gates of one worker, with a clock that a test moves and a list of the frames for the node."""

    def __init__(self) -> None:
        self.now = 100.0
        self.sent: list[GateAck | Used] = []
        self.gates = Gates(7, LEASE_S, self.sent.append, lambda: self.now)

    def update(
        self, revision: int, *, is_open: bool, incarnation: str = "i1", name: str = "users"
    ) -> bool:
        url = f"http://127.0.0.1:{5000 + revision}"
        return self.gates.update(Gate(incarnation, "app", name, revision, is_open, url))

    def enter(self, name: str = "users") -> Permit | None:
        return self.gates.enter("app", name)

    @property
    def acks(self) -> list[tuple[int, int]]:
        return [(f.revision, f.in_flight) for f in self.sent if isinstance(f, GateAck)]

    @property
    def used(self) -> list[tuple[int, int]]:
        return [(f.count, f.in_flight) for f in self.sent if isinstance(f, Used)]


def test_P30_no_query_enters_before_the_node_has_opened_the_gate() -> None:
    s = Station()
    assert s.enter() is None
    s.update(1, is_open=False)
    assert s.enter() is None
    assert s.acks == [(1, 0)]


def test_a_closed_gate_is_acknowledged_at_once_and_again_when_the_last_query_has_ended() -> None:
    s = Station()
    s.update(1, is_open=True)
    first, second = s.enter(), s.enter()
    assert first is not None
    assert second is not None
    s.update(2, is_open=False)
    assert s.acks[-1] == (2, 2)
    assert s.enter() is None
    s.gates.leave(first)
    assert s.acks[-1] == (2, 2), "one is still in flight"
    s.gates.leave(second)
    assert s.acks[-1] == (2, 0)


def test_a_reopened_gate_serves_at_its_new_address_and_old_queries_stay_counted() -> None:
    s = Station()
    s.update(1, is_open=True)
    old = s.enter()
    assert old is not None
    s.update(2, is_open=False)
    s.update(3, is_open=True)
    new = s.enter()
    assert new is not None
    assert (old.url, new.url) == ("http://127.0.0.1:5001", "http://127.0.0.1:5003")
    s.update(4, is_open=False)
    assert s.acks[-1] == (4, 2), (
        "a query let in by revision 1 still runs: the vote waits for it too"
    )
    s.gates.leave(new)
    assert s.acks[-1] == (4, 2)
    s.gates.leave(old)
    assert s.acks[-1] == (4, 0)


def test_P30_gate_update_of_an_older_revision_is_ignored_and_not_acknowledged() -> None:
    s = Station()
    s.update(5, is_open=False)
    assert not s.update(4, is_open=True)
    assert s.enter() is None
    assert s.acks == [(5, 0)]
    s.update(5, is_open=False)
    assert s.acks == [(5, 0), (5, 0)], "the same revision again is a repetition: acknowledged again"


def test_P30_a_query_of_a_forgotten_database_is_counted_when_it_returns() -> None:
    s = Station()
    s.update(1, is_open=True)
    permit = s.enter()
    assert permit is not None
    s.gates.forget("i1")
    assert s.enter() is None
    s.update(2, is_open=False)
    assert s.acks[-1] == (2, 1)
    s.gates.leave(permit)
    assert s.acks[-1] == (2, 0)


def test_closing_the_gate_of_an_old_incarnation_leaves_that_of_the_new_one_open() -> None:
    s = Station()
    s.update(1, is_open=True, incarnation="old")
    s.update(1, is_open=True, incarnation="new")
    s.update(2, is_open=False, incarnation="old")
    permit = s.enter()
    assert permit is not None
    assert permit.incarnation == "new"
    s.gates.forget("old")
    assert s.enter() is not None


def test_P30_no_query_enters_after_the_lease_has_expired() -> None:
    s = Station()
    s.update(1, is_open=True)
    s.now += LEASE_S - 0.1
    assert s.enter() is not None
    s.now += 0.2
    assert not s.gates.serving
    assert s.enter() is None
    s.gates.renew()
    assert s.enter() is not None
    s.gates.shut()
    assert s.enter() is None


def test_R41_worker_reports_use_at_once_after_an_idle_period_then_at_most_once_a_second() -> None:
    s = Station()
    s.update(1, is_open=True)
    for _ in range(3):
        permit = s.enter()
        assert permit is not None
        s.gates.leave(permit)
        s.gates.report()
    assert s.used == [(1, 1)]
    s.now += REPORT_S
    s.gates.report()
    assert s.used == [(1, 1), (2, 0)]
    s.now += 10
    s.gates.report()
    assert len(s.used) == 2, "a quiet database costs no frame"


def test_the_end_of_a_long_query_is_reported_too() -> None:
    s = Station()
    s.update(1, is_open=True)
    permit = s.enter()
    assert permit is not None
    s.now += 60
    s.gates.report()
    assert s.used == [(1, 1)]
    s.gates.leave(permit)
    s.gates.report()
    assert s.used == [(1, 1), (0, 0)]


def test_use_is_reported_before_the_acknowledgement_that_could_put_the_database_to_sleep() -> None:
    """If the acknowledgement came first, the node could decide to hibernate without knowing of the
    latest query."""
    s = Station()
    s.update(1, is_open=True)
    assert s.enter() is not None
    s.update(2, is_open=False)
    assert [type(f) for f in s.sent] == [GateAck, Used, GateAck]


def test_P30_a_permit_released_twice_counts_once() -> None:
    s = Station()
    s.update(1, is_open=True)
    permit, other = s.enter(), s.enter()
    assert permit is not None
    assert other is not None
    s.update(2, is_open=False)
    for _ in range(3):
        s.gates.leave(permit)
    assert in_flight(s.gates) == 1
    assert s.acks == [(1, 0), (2, 2)], "the other one is still in flight: no vote"
    s.gates.leave(other)
    assert s.acks[-1] == (2, 0)


class AnyInterleaving(RuleBasedStateMachine):
    """Whatever the order of queries, ends, gates (overtaken ones too), forgetting and leases: an
    acknowledgement that enables a vote (closed, nothing in flight, the newest revision) is true
    when it is given, and stays true for that revision."""

    permits = Bundle("permits")

    def __init__(self) -> None:
        super().__init__()
        self.station = Station()
        self.flying: dict[str, int] = {}
        self.newest: dict[str, tuple[int, bool]] = {}
        self.seen = 0

    @rule(
        incarnation=st.sampled_from(["a", "b"]),
        revision=st.integers(1, 6),
        is_open=st.booleans(),
    )
    def gate(self, incarnation: str, revision: int, is_open: bool) -> None:
        known = self.newest.get(incarnation)
        if known is not None and revision == known[0]:
            is_open = known[1]  # the engine never gives one revision two meanings
        if known is None or revision >= known[0]:
            self.newest[incarnation] = (revision, is_open)
        self.station.update(revision, is_open=is_open, incarnation=incarnation, name="users")

    @rule(incarnation=st.sampled_from(["a", "b"]))
    def forget(self, incarnation: str) -> None:
        self.newest.pop(incarnation, None)
        self.station.gates.forget(incarnation)

    @rule(target=permits)
    def query(self) -> Permit | None:
        permit = self.station.enter()
        if permit is not None:
            assert self.newest[permit.incarnation][1], "it entered by a closed or forgotten gate"
            self.flying[permit.incarnation] = self.flying.get(permit.incarnation, 0) + 1
        return permit

    @rule(permit=consumes(permits))
    def end(self, permit: Permit | None) -> None:
        if permit is not None:
            self.flying[permit.incarnation] -= 1
            self.station.gates.leave(permit)

    @rule(seconds=st.sampled_from([0.3, 1.0, 6.0]))
    def time_passes(self, seconds: float) -> None:
        self.station.now += seconds
        self.station.gates.report()

    @rule()
    def lease(self) -> None:
        self.station.gates.renew()

    @invariant()
    def every_acknowledgement_was_true(self) -> None:
        for frame in self.station.sent[self.seen :]:
            if isinstance(frame, GateAck):
                revision, _is_open = self.newest[frame.incarnation]
                assert frame.revision == revision, "only the newest revision speaks"
                assert frame.in_flight == self.flying.get(frame.incarnation, 0)
        self.seen = len(self.station.sent)
        assert in_flight(self.station.gates) == sum(self.flying.values())

    @invariant()
    def an_enabled_vote_stays_enabled(self) -> None:
        last: dict[str, GateAck] = {}
        for frame in self.station.sent:
            if isinstance(frame, GateAck):
                last[frame.incarnation] = frame
        for incarnation, ack in last.items():
            if self.newest.get(incarnation) == (ack.revision, False) and ack.in_flight == 0:
                assert self.flying.get(incarnation, 0) == 0, (
                    "a query passed after the vote was enabled"
                )


AnyInterleaving.TestCase.settings = settings(max_examples=80, stateful_step_count=30, deadline=None)
TestAnyInterleaving = pytest.mark.slow(AnyInterleaving.TestCase)  # P30


@given(st.lists(st.booleans(), max_size=40))
def test_worker_does_not_acknowledge_a_close_that_it_has_not_read(reads: list[bool]) -> None:
    """Queries keep entering while the closing frame waits in the channel. That is safe, because the
    node has no acknowledgement yet."""
    s = Station()
    s.update(1, is_open=True)
    for read in reads:
        if read:
            s.update(2, is_open=False)
            break
        assert s.enter() is not None
        assert all(revision != 2 for revision, _ in s.acks)


def test_pause_drains_the_gate_until_its_deadline_or_the_next_run() -> None:
    s, drained = Station(), list[int]()
    s.update(1, is_open=True)
    running = s.enter()
    assert running is not None
    s.gates.hold(Hold(1, "i1", 0, LEASE_S / 2), lambda: drained.append(1))
    assert (s.enter(), drained) == (None, [])
    s.gates.leave(running)
    assert (s.enter(), drained) == (None, [1])
    s.now += LEASE_S / 2
    assert s.enter() is not None
    s.gates.hold(Hold(2, "i1", 0, LEASE_S), lambda: drained.append(2))
    assert s.enter() is None
    s.gates.update(Gate("i1", "app", "users", 2, True, "http://127.0.0.1:5001", run=1))
    assert (s.enter() is not None, drained) == (True, [1])


def test_P80_suspension_of_the_machine_ends_the_leases(monkeypatch: pytest.MonkeyPatch) -> None:
    """No test can suspend its machine. Its effect is that only the boot clock goes on."""
    s = Station()
    leases = s.gates.leases

    def grant(requested_at: float) -> None:
        leases.grant(LeaseGranted(round(requested_at * SECOND) + READ_LEASE, ("i1",)))

    before = s.now
    grant(before)
    assert leases.covers("i1", s.now)
    read = time.clock_gettime
    monkeypatch.setattr(time, "clock_gettime", lambda clock: read(clock) + 60)
    s.now += 0.01
    assert not leases.covers("i1", s.now)
    grant(before)  # This one was on its way.
    assert not leases.covers("i1", s.now)
    s.now += 0.01
    grant(s.now)
    assert leases.covers("i1", s.now)


def test_passive_query_is_no_use_but_delays_a_sleep_until_it_ends() -> None:
    s = Station()
    s.update(1, is_open=True)
    permit = s.gates.enter("app", "users", passive=True)
    assert permit is not None
    again = s.gates.again(permit)
    s.gates.report()
    s.update(2, is_open=False)
    s.gates.leave(permit)
    s.gates.leave(again)
    s.gates.report()
    assert (s.used, s.acks) == ([], [(1, 0), (2, 2), (2, 0)])


def test_node_learns_the_end_of_a_passive_query_that_was_acknowledged() -> None:
    """The node takes an acknowledgement's count for queries in flight, and would never sleep."""
    s = Station()
    s.update(1, is_open=True)
    permit = s.gates.enter("app", "users", passive=True)
    assert permit is not None
    s.update(2, is_open=True)
    s.gates.leave(permit)
    s.gates.report()
    assert (s.acks[-1], s.used) == ((2, 1), [(0, 0)])
