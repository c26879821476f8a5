"""Unit tests of the simulator's parts: time, randomness, disks, the trace and the clients'
history."""

from __future__ import annotations

from random import Random

import pytest

from protocol.effects import Start, Write
from protocol.limits import SECOND
from sim.checks.client_history import History
from sim.rqlite.disk import Disk
from sim.rqlite.entries import Entry
from sim.rqlite.host import Host, StartFault
from sim.rqlite.raft import Groups
from sim.rqlite.rqlited import Rqlited, bootstrap
from sim.schedule import Schedule
from sim.streams import Streams
from sim.violation import Violation
from sim.world.trace import first_divergence

# --- time and chance ---


def test_events_happen_by_time_and_then_in_the_order_in_which_they_were_scheduled() -> None:
    schedule, seen = Schedule(), list[str]()
    schedule.at(20, seen.append, "b")
    schedule.at(10, seen.append, "a")
    schedule.at(20, seen.append, "c")
    schedule.at(5, lambda: schedule.at(1, seen.append, "late is now"))
    schedule.run(15)
    assert (seen, schedule.now) == (["late is now", "a"], 15)
    schedule.run(100)
    assert (seen, schedule.now, schedule.events) == (["late is now", "a", "b", "c"], 100, 5)


def test_random_streams_of_subsystems_are_independent() -> None:
    calm, busy = Streams(7), Streams(7)
    for _ in range(100):
        busy["disk"].random()
    assert calm["network"].random() == busy["network"].random()
    assert Streams(8)["network"].random() != Streams(7)["network"].random()
    # The numbers themselves are fixed: recorded seeds mean the same tomorrow.
    assert round(Streams(1)["disk"].random(), 12) == 0.15686819523


# --- disk ---


def test_disk_crash_keeps_all_synced_and_a_prefix_of_unsynced_transactions() -> None:
    kept = set[tuple[str, ...]]()
    for seed in range(60):
        disk = Disk(Random(seed))
        disk.write((Write("a", b"1"), Write("b", b"1")))
        disk.sync()
        disk.write((Write("b", b"2"), Write("c", b"2")))
        disk.write((Write("a", None),))
        disk.lose_unsynced()
        kept.add(tuple(f"{key}{value.decode()}" for key, value in sorted(disk.rows.items())))
    assert kept == {("a1", "b1"), ("a1", "b2", "c2"), ("b2", "c2")}


def rqlited(host: Host, run: int = 1, groups: Groups | None = None) -> Rqlited:
    """The only member of a new database. A later run needs the ``groups`` of the first."""
    groups, voters = groups or Groups(), (("n.s-1-x.0", f":{host.port}"),)
    start = Start("app_users", "s-1-x", run, "restart", "n.s-1-x.0", voters=voters)
    if run == 1:
        bootstrap(groups, host, start)
    process = Rqlited(groups, host, start, lambda _: None, lambda *_: None)
    process.on_leader = lambda _: process.timeout_now()  # A node would start the election.
    return process


def host(seed: int = 1) -> Host:
    return Host(Schedule(), Random(seed), Disk(Random(seed)))


def test_killed_rqlited_keeps_all_acknowledged_and_some_pending_writes() -> None:
    outcomes = set[int]()
    for seed in range(40):
        machine = host(seed)
        process = rqlited(machine)
        machine.schedule.run(SECOND)
        answers = list[tuple[int, str]]()
        for value in (1, 2, 3, 4):
            process.append(
                lambda value, outcome, *_, answers=answers: answers.append((value, outcome)),
                value,
                Entry((value,)),
            )
            machine.schedule.run(machine.schedule.now + 1500)
        acknowledged = [value for value, outcome in answers if outcome == "ok"]
        process.kill()
        values = process.directory.values
        assert values[: len(acknowledged)] == acknowledged
        assert values == [1, 2, 3, 4][: len(values)]
        outcomes.add(len(values) - len(acknowledged))
    assert outcomes >= {0, 1}


def test_P34_WAL_may_stay_non_empty_without_a_snapshot_after_the_last_write() -> None:
    sealed = set[bool]()
    for seed in range(20):
        machine = host(seed)
        process = rqlited(machine)
        machine.schedule.run(SECOND)
        process.append(lambda *_: None, None, Entry((1,)))
        machine.schedule.run(2 * SECOND)
        process.terminate("test")
        machine.schedule.run(3 * SECOND)
        sealed.add(process.directory.wal_empty)
    assert sealed == {True, False}


def test_second_rqlited_on_a_directory_is_a_violation() -> None:
    machine = host()
    rqlited(machine)
    with pytest.raises(Violation, match="one-process"):
        rqlited(machine, 2)


def test_stop_waits_for_the_statements_in_flight_and_a_kill_does_not() -> None:
    machine, groups = host(), Groups()
    process = rqlited(machine, 1, groups)
    machine.schedule.run(SECOND)
    seen = list[str]()
    process.read(lambda _, outcome, *__: seen.append(outcome), None, lasts=3 * SECOND)
    process.terminate("test")
    machine.schedule.run(3 * SECOND)
    assert process.alive
    assert not process.listening
    machine.schedule.run(5 * SECOND)
    assert (process.alive, seen) == (False, ["ok"])
    other = rqlited(machine, 2, groups)
    machine.schedule.run(6 * SECOND)
    other.read(lambda _, outcome, *__: seen.append(outcome), None, lasts=3 * SECOND)
    other.kill()
    assert (other.alive, seen) == (False, ["ok", "reset"])


def test_paused_process_responds_when_it_resumes() -> None:
    machine = host()
    process = rqlited(machine)
    machine.schedule.run(SECOND)
    seen = list[int]()
    process.pause()
    process.append(lambda value, *_: seen.append(value), 1, Entry((1,)))
    process.append(lambda value, *_: seen.append(value), 2, Entry((2,)))
    machine.schedule.run(9 * SECOND)
    assert seen == []
    process.resume()
    assert seen == [1, 2]


def test_start_fault_applies_only_to_its_database() -> None:
    machine = host()
    machine.start_faults += [StartFault("fail", "other_db"), StartFault("hang", "app_users")]
    process = rqlited(machine)
    machine.schedule.run(60 * SECOND)
    assert (process.alive, process.listening) == (True, False)
    assert [fault.internal for fault in machine.start_faults] == ["other_db"]


# --- what clients saw ---


def test_only_a_read_that_began_before_an_acknowledgement_may_lack_the_write() -> None:
    history = History("db")
    history.sent |= {1, 2}
    history.acknowledge(1, 10)
    history.acknowledge(2, 20)
    rows = [1]
    history.saw(rows, 1, begun=15)
    with pytest.raises(Violation, match="write 2, acknowledged at 20 µs, is lost"):
        history.saw(rows, 1, begun=25)


def test_overtaken_read_is_checked_against_its_start_time() -> None:
    history = History("db")
    history.sent |= {1, 2}
    rows = [1, 2]
    history.acknowledge(1, 10)
    history.acknowledge(2, 20)
    history.saw(rows, 2, begun=25)
    history.saw(rows, 1, begun=15)
    with pytest.raises(Violation, match="lacks a write acknowledged at 20"):
        history.saw(rows, 1, begun=22)


def test_rebuilt_table_must_contain_every_acknowledged_write() -> None:
    history = History("db")
    history.sent |= {1, 2}
    history.acknowledge(1, 10)
    history.saw([1], 1, begun=11)
    history.saw([1, 2], 2, begun=13)
    with pytest.raises(Violation, match="write 1"):
        history.saw([2], 1, begun=15)


@pytest.mark.parametrize(
    ("rows", "output"), [([7], "which nobody wrote"), ([1, 1], "is there twice")]
)
def test_read_with_an_unwritten_or_duplicated_row_is_a_violation(
    rows: list[int], output: str
) -> None:
    history = History("db")
    history.sent.add(1)
    with pytest.raises(Violation, match=output):
        history.saw(rows, len(rows), begun=0)


def test_strong_read_must_include_the_rows_of_an_earlier_strong_read() -> None:
    history = History("db")
    history.sent |= {1, 2, 3}
    rows = [1, 2, 3]
    history.saw(rows, 2, begun=10, ended=20)
    # This read overlaps the first, so it may be ordered before it.
    history.saw(rows, 1, begun=15, ended=30)
    history.saw(rows, 1, begun=25)  # weak
    with pytest.raises(Violation, match="begun at 25 µs shows 1 rows, one ended at 20 µs 2"):
        history.saw(rows, 1, begun=25, ended=40)


def test_reads_must_show_the_same_rows_in_the_same_order() -> None:
    history = History("db")
    history.sent |= {1, 2, 3}
    history.saw([1, 2, 3], 2, begun=10, ended=20)
    history.saw([1, 2], 2, begun=30, ended=40)
    with pytest.raises(Violation, match="the first 2 rows are not those"):
        history.saw([2, 1], 2, begun=50, ended=60)


def test_dropped_database_answers_no_query_that_began_later() -> None:
    history = History("db")
    history.sent |= {1, 2}
    history.acknowledge(1, 10, ("a", 1), 5)
    history.answered = 1
    history.dropping("a")
    assert not history.exists
    history.saw([1], 1, begun=20, source=("a", 1))
    history.dropped("a", 30, done=True)
    history.saw([1], 1, begun=29, source=("a", 1))
    history.saw([], 0, begun=40, source=("b", 1))
    assert history.exists
    assert history.dropped_incarnations == {"a"}
    with pytest.raises(Violation, match="final-drop"):
        history.saw([1], 1, begun=31, source=("a", 1))
    with pytest.raises(Violation, match="final-drop"):
        history.saw_sealed([1], 31, ("a", 1))


def test_drop_that_failed_does_not_take_effect_later() -> None:
    history = History("db")
    history.sent |= {1, 2}
    history.dropping("a")
    history.dropped("a", 30, done=False)
    history.acknowledge(1, 40, ("a", 1), 35)
    history.saw([], 0, begun=50, source=("b", 1))  # The drop may still have been in progress.
    history.acknowledge(2, 60 * SECOND, ("a", 1), 35)
    with pytest.raises(Violation, match="failed-drop"):
        history.saw([], 0, begun=61 * SECOND, source=("b", 1))


# --- the trace ---


def test_first_divergence_is_shown_with_the_preceding_common_lines() -> None:
    assert first_divergence(["a", "b"], ["a", "b"]) is None
    assert (
        first_divergence(["a", "b", "c"], ["a", "b", "d"])
        == "the traces diverge at line 3:\n  a\n  b\n- c\n+ d"
    )
    assert (
        first_divergence(["a"], ["a", "b"])
        == "the traces diverge at line 2:\n  a\n- (the trace ends here)\n+ b"
    )
