"""A machine's processor: everybody who works is late in proportion to the load."""

from __future__ import annotations

from protocol.limits import MILLISECOND
from sim import timings
from sim.cpu import Processor
from sim.schedule import Schedule


class Desk:
    """A processor, and who was done when, in ms."""

    def __init__(self, cores: int) -> None:
        self.schedule = Schedule()
        self.processor = Processor(self.schedule, cores)
        self.done: list[tuple[str, int]] = []

    def work(self, process: str, needs: int) -> None:
        self.processor.do(process, needs * MILLISECOND, self._note, process)

    def _note(self, process: str) -> None:
        self.done.append((process, round(self.schedule.now / MILLISECOND)))

    def wait(self, time: int) -> list[tuple[str, int]]:
        self.schedule.run(self.schedule.now + time * MILLISECOND)
        return self.done


def test_F129_processes_share_the_cores_and_one_process_has_at_most_one() -> None:
    desk = Desk(cores=2)
    for process in "abcd":
        desk.work(process, 10)
    assert desk.wait(100) == [("a", 20), ("b", 20), ("c", 20), ("d", 20)]
    desk.work("a", 10)
    assert desk.wait(100)[-1] == ("a", 110)


def test_a_short_piece_of_work_does_not_wait_for_the_end_of_a_long_one() -> None:
    desk = Desk(cores=1)
    desk.work("long", 50)
    desk.wait(10)
    desk.work("short", 5)
    assert desk.wait(100) == [("short", 20), ("long", 55)]


def test_a_process_does_its_work_in_order() -> None:
    desk = Desk(cores=4)
    desk.work("node", 10)
    desk.work("node", 1)
    assert desk.wait(100) == [("node", 10), ("node", 11)]


def test_whoever_has_ended_needs_nothing_any_more() -> None:
    desk = Desk(cores=1)
    desk.work("killed", 50)
    desk.work("node", 20)
    desk.wait(10)
    assert [arguments for _, arguments in desk.processor.ended("killed")] == [("killed",)]
    assert desk.wait(100) == [("node", 25)]


def test_F129_awake_databases_make_everybody_late_even_if_nobody_asks_them() -> None:
    desk = Desk(cores=1)
    half = round(0.5 / timings.IDLE_SHARE)
    for number in range(half):
        desk.processor.started(number)
    desk.work("node", 10)
    assert desk.wait(100) == [("node", 20)]
    for number in range(half):
        desk.processor.ended(number)
    desk.work("node", 10)
    assert desk.wait(100)[-1] == ("node", 110)
