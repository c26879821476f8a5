"""Each of the simulator's checks detects its bug: with a guard disabled, a passing run fails."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol import deadlines, effects, inputs
from protocol.cluster import keys
from protocol.drop import dropping
from protocol.hibernate import voting, wake
from protocol.limits import MILLISECOND, SECOND
from protocol.local import bootstrap, gates, promises
from protocol.reconfigure import sleepers
from protocol.replica import process
from protocol.wire import codec, messages
from protocol.wire.rows import EpochPromise
from sim.checks.invariants import Checks
from sim.rqlite.disk import Directory
from sim.rqlite.rqlited import Rqlited
from sim.scenario import loader
from sim.scenario.play import Outcome, play, settings
from sim.scenario.scenario import NOBODY, Fault, Machines, Moment, Scenario, Traffic
from sim.scenario.workload import Workload
from sim.violation import Violation
from sim.world.execute import HANDLERS, Executor
from sim.world.machine import Machine
from sim.world.network import Network
from sim.world.worker import Worker
from sim.world.world import World


def story(name: str) -> Scenario:
    return loader.load(loader.find(name))


BUSY = Scenario(
    "a slow statement is inside when the database looks idle",
    lasts=12 * SECOND,
    machines=Machines(hibernation_timeout=1 * SECOND),
    workload=(
        Traffic("a/b", 1 * SECOND, writes=1.0),
        Traffic("a/b", Moment("Write", 4), writes=0.0, takes=3 * SECOND),
        Traffic("a/b", 8 * SECOND, writes=1.0),
    ),
)
"""The slow statement arrives while the sleep's epoch is being stored, just before the gate
closes."""


def broken(scenario: Scenario) -> str:
    outcome: Outcome = play(scenario)
    assert not outcome.held
    return outcome.broken


def test_busy_scenario_passes_with_all_guards_enabled() -> None:
    assert play(BUSY).held


def test_P30_stop_with_queries_in_flight_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gates, "drained", lambda _turn, replica: not replica.gate.open)
    # Two more guards stand behind the gate: the worker's report, and the strong read of the seal.
    monkeypatch.setattr(voting, "used", lambda *_: None)
    monkeypatch.setitem(HANDLERS, effects.Probe, _blind_probe)
    assert "P30" in broken(BUSY)


def _blind_probe(self: Executor, action: Any) -> None:
    rqlited = self.runs[action.incarnation][1]
    seen = (action.incarnation, action.run, action.token, True, rqlited.directory.index, True)
    self._feed(inputs.Probed, *seen, (rqlited.start.node_id,))


@pytest.mark.slow
def test_R8_incomplete_drop_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first bug leaves the data of a dropped database in place. The second commits a drop that
    most members have not prepared."""
    scenario = story("drop_and_create")
    monkeypatch.setitem(HANDLERS, effects.RemoveReplica, lambda *_: None)
    assert "still has data of" in broken(scenario)
    monkeypatch.undo()
    monkeypatch.setattr(dropping, "_stopped", lambda *_: True)
    monkeypatch.setattr(dropping, "on_prepared", lambda *_: None)
    monkeypatch.setattr(dropping, "_send_prepares", lambda *_: None)
    assert "R8" in broken(scenario)


def test_R8_unprepared_drop_is_noticed_in_a_database_that_was_created_with_one_member(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The check must count the members at the time of the drop, not those of the first record."""
    scenario = Scenario(
        "a database grows from one member to three, and is dropped",
        lasts=20 * SECOND,
        machines=Machines(("n1", "n2", "n3"), 3, 1, health_interval=SECOND),
        workload=(Traffic("a/b", 3 * SECOND),),
        faults=(
            Fault("resize", "database", 4 * SECOND, "n1", "a/b", replicas=3),
            Fault("drop", "database", 15 * SECOND, "n1", "a/b"),
        ),
        final_clients=(NOBODY,),
    )
    assert play(scenario).held
    monkeypatch.setattr(dropping, "_stopped", lambda *_: True)
    monkeypatch.setattr(dropping, "on_prepared", lambda *_: None)
    monkeypatch.setattr(dropping, "_send_prepares", lambda *_: None)
    assert "drops a_b, which only" in broken(scenario)


def test_P23_simulator_notices_api_keys_that_differ_or_become_valid_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The bugs are a revocation that is undone, a key whose scope differs between nodes, nodes that
    end with different keys, and a worker whose keys differ from those of its node."""
    scenario = story("key_revoked_partitioned")
    assert play(scenario).held
    for kind, lie, output in (
        ("join_keys", lambda _known, other: other, "and is valid again"),
        (
            "join_keys",
            lambda known, other: evolve(other, scope="admin", revoked=known.revoked),
            "that was created as",
        ),
    ):
        with monkeypatch.context() as patch:
            patch.setattr(keys, kind, lie)
            assert output in broken(scenario)
    with monkeypatch.context() as patch:
        patch.setattr(keys, "differing", lambda *_: ())
        assert "know other API keys at rest" in broken(story("key_revocation_lost"))
    with monkeypatch.context() as patch:
        patch.setattr(Worker, "on_keys", lambda *_: None)
        assert "knows other API keys than its node" in broken(scenario)


def test_worker_that_ignores_closed_gates_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    def on_gate(self: Worker, gate: Any) -> None:
        real(self, gate)
        self._gates[gate.incarnation].open = True

    real = Worker.on_gate
    monkeypatch.setattr(Worker, "on_gate", on_gate)
    many = Scenario(
        "queries all the time, rarely enough to fall asleep between",
        lasts=20 * SECOND,
        machines=Machines(hibernation_timeout=1 * SECOND),
        workload=(Traffic("a/b", 1 * SECOND), Traffic("a/b", Moment("Terminate", 1, 1000))),
    )
    assert "P30" in broken(many)


def test_lost_write_is_noticed_by_the_next_read(monkeypatch: pytest.MonkeyPatch) -> None:
    def crash(self: Directory, rng: Any) -> None:
        self.values, self.pid, self.unsynced = self.values[:-1], 0, []

    monkeypatch.setattr(Directory, "crash", crash)
    assert "is lost" in broken(story("rqlited_and_node_die"))


def test_duplicated_write_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    def write_done(self: Rqlited, number: int) -> None:
        before = len(self.directory.values)
        real(self, number)
        self.directory.values.extend(self.directory.values[before:])

    real = Rqlited._write_done
    monkeypatch.setattr(Rqlited, "_write_done", write_done)
    assert "is there twice" in broken(story("first_access"))


def test_orphaned_rqlited_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Machine, "_kill_orphans", lambda self, node: self._boot(node))
    assert "one-process" in broken(story("node_killed"))


def test_P3_decreasing_promise_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    def fence(turn: Any, replica: Any, epoch: int) -> None:
        real(turn, replica, epoch)
        earlier = EpochPromise(replica.incarnation, max(0, epoch - 2), "")
        turn.write(f"promise/{replica.incarnation}", earlier)

    real = promises.fence
    monkeypatch.setattr(promises, "fence", fence)
    assert broken(story("sleep_and_wake")).startswith("P3")


def test_P41_start_before_the_observed_exit_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    def exited(self: Executor, rqlited: Rqlited, code: Any, cause: Any, detail: str) -> None:
        # The engine learns of an exit that the supervisor has not reaped.
        start = rqlited.start
        self._feed(inputs.ProcessExited, start.incarnation, start.run, code, cause, detail, True)

    monkeypatch.setattr(Executor, "_exited", exited)
    assert "P41" in broken(story("sleep_and_wake")) or "known-processes" in broken(
        story("sleep_and_wake")
    )


def test_request_that_is_answered_twice_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    def answer(self: Executor, action: Any) -> None:
        real(self, action)
        real(self, action)

    real = Executor.answer
    monkeypatch.setitem(HANDLERS, effects.Answer, answer)
    assert "answered twice" in broken(story("first_access"))


def test_database_that_never_recovers_is_noticed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(process, "retry_later", lambda _turn, _replica: None)
    # The deadline invariants would report the missing timer first.
    monkeypatch.setattr(deadlines, "violations", lambda _state: ())
    scenario = Scenario(
        "a start fails once",
        lasts=6 * SECOND,
        machines=Machines(hibernation_timeout=0),
        workload=(Traffic("a/b", 1 * SECOND),),
        faults=(
            Fault("fail", "start", 2500 * MILLISECOND),
            Fault("kill", "rqlited", 3 * SECOND),
        ),
    )
    assert "liveness" in broken(scenario)


@pytest.mark.slow
def test_member_that_fails_to_wake_the_others_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(wake, "call_sleeper", lambda *_: None)
    assert "wake-after-outage" in broken(story("wake_after_an_outage"))


def test_P12_group_that_is_bootstrapped_twice_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    def first_time(turn: Any, record: Any) -> bool:
        return record.counts(turn.me)  # whichever store the record names

    monkeypatch.setattr(bootstrap, "invited", first_time)
    assert "P12" in broken(story("bootstrapped_and_wiped"))


@pytest.mark.slow
def test_directory_that_stays_behind_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    real = Network._transmit

    def carry(self: Network, link: Any, data: bytes, ordered: bool) -> None:
        # These messages pass, so that all three nodes can join.
        passing = (
            messages.Heartbeat,
            messages.SyncRequest,
            messages.SyncDone,
        )
        if link[1] != "n3" or type(codec.decode(data)) in passing:
            real(self, link, data, ordered)

    scenario = Scenario(
        "n3 receives no records",
        lasts=10 * SECOND,
        machines=Machines(("n1", "n2", "n3"), count=3, health_interval=SECOND),
        workload=(Traffic("a/b", 4 * SECOND, "n1"),),
    )
    assert play(scenario).held
    monkeypatch.setattr(Network, "_transmit", carry)
    assert "equal-directories" in broken(scenario)


def test_engine_exception_is_reported_with_its_location(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise ZeroDivisionError("a bug")

    monkeypatch.setattr(gates, "open", fail)
    assert "ZeroDivisionError: a bug [test_checks.py:" in broken(story("first_access"))


def with_a_record(*names: str) -> tuple[World, str, bytes]:
    """Return a world whose first machine has stored a record, and that row's key and value."""
    world = World(1, {name: settings(Machines(), name) for name in names}, Checks())
    Workload(world, (Traffic("a/b", SECOND, node=names[0]),))
    world.start()
    world.schedule.run(4 * SECOND)
    rows = world.machines[names[0]].disk.rows
    return world, *next((key, data) for key, data in rows.items() if key.startswith("record/"))


@pytest.mark.parametrize("replicated", [False, True])
def test_P5_P62_version_may_repeat_only_if_no_peer_has_stored_it(replicated: bool) -> None:
    """A rolled-back store cannot know what it wrote after the backup, unless a peer has stored
    it."""
    world, key, data = with_a_record("n1", "n2")
    one, other = world.machines["n1"], world.machines["n2"]
    before = one.disk.backup()
    record = codec.decode_row(data)
    later = record.version._replace(epoch=record.version.epoch + 9)
    slept, active = (
        evolve(record, version=later, phase="hibernating"),
        evolve(record, version=later, phase="active"),
    )
    for machine in (one, other) if replicated else (one,):
        world.checks.durable(machine, (effects.Write(key, codec.encode(slept)),))
    one.roll_back(before, whole=False)
    again = (effects.Write(key, codec.encode(active)),)
    if replicated:
        with pytest.raises(Violation, match=r"P5: two records of .* have version"):
            world.checks.durable(one, again)
        return
    world.checks.durable(one, again)
    with pytest.raises(
        Violation, match=r"P5: two records of .* have version"
    ):  # The record that was in transit is stored after all.
        world.checks.durable(other, (effects.Write(key, codec.encode(slept)),))


def test_P5_two_writers_of_one_epoch_are_noticed() -> None:
    world, key, data = with_a_record("n1")
    machine = world.machines["n1"]
    record = codec.decode_row(data)
    world.checks.durable(machine, (effects.Write(key, data),))
    twin = evolve(record, version=record.version._replace(writer="another store"))
    with pytest.raises(Violation, match=r"P5: epoch .* has two writers"):
        world.checks.durable(machine, (effects.Write(key, codec.encode(twin)),))


def test_database_that_stays_one_replica_short_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    """The database serves and hibernates with two of three replicas, so no other check objects."""
    scenario = Scenario(
        "a member of a hibernating database loses its disk",
        lasts=12 * SECOND,
        machines=Machines(("n1", "n2", "n3"), 3, 3, health_interval=SECOND),
        workload=(Traffic("a/b", 3 * SECOND),),
        faults=(Fault("wipe", "disk", 10 * SECOND, "n3"),),
        final_clients=(NOBODY,),
    )
    assert play(scenario).held
    monkeypatch.setattr(sleepers, "poll", lambda _turn: False)
    assert broken(scenario).startswith("redundancy: a_b has 2 of 3 replicas, on ['n1', 'n2']")
