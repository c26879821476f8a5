"""The CPU model: load delays every busy process in proportion."""

from __future__ import annotations

from protocol.limits import MILLISECOND
from sim import timings
from sim.cpu import Cpu
from sim.schedule import Schedule


class Bench:
    """A simulated CPU that records when each process finished its work, in milliseconds."""

    def __init__(self, cores: int) -> None:
        self.schedule = Schedule()
        self.cpu = Cpu(self.schedule, cores)
        self.done: list[tuple[str, int]] = []

    def work(self, process: str, needs: int) -> None:
        self.cpu.do(process, needs * MILLISECOND, self._note, process)

    def _note(self, process: str) -> None:
        self.done.append((process, round(self.schedule.now / MILLISECOND)))

    def wait(self, time: int) -> list[tuple[str, int]]:
        self.schedule.run(self.schedule.now + time * MILLISECOND)
        return self.done


def test_processes_share_the_cores_and_one_process_has_at_most_one() -> None:
    bench = Bench(cores=2)
    for process in "abcd":
        bench.work(process, 10)
    assert bench.wait(100) == [("a", 20), ("b", 20), ("c", 20), ("d", 20)]
    bench.work("a", 10)
    assert bench.wait(100)[-1] == ("a", 110)


def test_short_piece_of_work_does_not_wait_for_the_end_of_a_long_one() -> None:
    bench = Bench(cores=1)
    bench.work("long", 50)
    bench.wait(10)
    bench.work("short", 5)
    assert bench.wait(100) == [("short", 20), ("long", 55)]


def test_process_does_its_work_in_order() -> None:
    bench = Bench(cores=4)
    bench.work("node", 10)
    bench.work("node", 1)
    assert bench.wait(100) == [("node", 10), ("node", 11)]


def test_process_that_has_exited_uses_no_cpu() -> None:
    bench = Bench(cores=1)
    bench.work("killed", 50)
    bench.work("node", 20)
    bench.wait(10)
    assert [arguments for _, arguments in bench.cpu.ended("killed")] == [("killed",)]
    assert bench.wait(100) == [("node", 25)]


def test_awake_databases_delay_other_processes_even_without_queries() -> None:
    bench = Bench(cores=1)
    half = round(0.5 / timings.IDLE_SHARE)
    for number in range(half):
        bench.cpu.started(number)
    bench.work("node", 10)
    assert bench.wait(100) == [("node", 20)]
    for number in range(half):
        bench.cpu.ended(number)
    bench.work("node", 10)
    assert bench.wait(100)[-1] == ("node", 110)
