"""Evaluates the ``expect`` section of a scenario.

Expectations use only what an operator or a client could observe, so they survive changes to the
engine's internals. An expectation that fails reports what was found instead.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define, frozen

from sim.checks.rollbacks import FORKED
from sim.scenario.faults import internal_of, key_of
from sim.scenario.scenario import Expect, Scenario
from sim.scenario.writer import duration
from sim.world.answers import Answers
from sim.world.environment import StoryLine
from sim.world.machine import Machine
from sim.world.world import World


@frozen
class Finding:
    """The result of one expectation. ``text`` describes the expectation, ``held`` is whether it was
    met, and ``found`` describes what was observed, or is empty."""

    text: str
    held: bool
    found: str = ""

    def __str__(self) -> str:
        return f"{'✓' if self.held else '✗'} {self.text}" + (
            f" ({self.found})" if self.found else ""
        )


@define
class Expectations:
    """The expectations of one scenario. An expectation about the state at a given time is checked
    at that time. The others are checked at the end."""

    world: World
    scenario: Scenario
    _early: dict[int, Finding]
    """The findings of the expectations that were checked at their own time, by their position in
    the scenario."""

    @classmethod
    def of(cls, world: World, scenario: Scenario) -> Expectations:
        self = cls(world, scenario, {})
        for number, expect in enumerate(scenario.expect):
            if expect.at is not None and expect.kind in (
                "state",
                "processes",
                "spread",
                "paused",
                "requests",
                "files",
                "accepts",
                "rejects",
            ):
                world.schedule.at(expect.at, self._check, number, expect)
        return self

    def _check(self, number: int, expect: Expect) -> None:
        self._early[number] = self._evaluate(expect)

    def _evaluate(self, expect: Expect) -> Finding:
        return KINDS[expect.kind](self, expect)

    def findings(self) -> list[Finding]:
        """Return all findings, in the scenario's order. Call this when the scenario has ended."""
        return [
            self._early.get(number) or self._evaluate(expect)
            for number, expect in enumerate(self.scenario.expect)
        ]

    # These methods select the machines, clients and decisions to which an expectation refers.

    def _machines(self, expect: Expect) -> list[Machine]:
        machines = self.world.machines
        return [machines[expect.node]] if expect.node else list(machines.values())

    def _histories(self, expect: Expect) -> list[Answers]:
        numbered = {f"{expect.database}{number}" for number in range(expect.among)}
        names = numbered or {expect.database}
        histories_by_id = {
            id(client.history): client.history
            for (node, database), client in self.world.clients.items()
            if expect.node in ("", node) and (database in names or not expect.database)
        }
        return list(histories_by_id.values())

    def _decisions(self, expect: Expect, event: str) -> list[StoryLine]:
        internal = internal_of(expect.database)
        return [
            entry
            for entry in self.world.story
            if (entry.kind == "decision" or event == FORKED)
            and entry.event == event
            and expect.node in ("", entry.node)
            and internal in ("", entry.database)
            and _is_in_period(expect, entry.at)
        ]

    # These methods name the subject and the time of an expectation in its text.

    def _subject(self, expect: Expect) -> str:
        """Return the words that name an expectation's database and node in its text, such as " of
        myapp/users on n1"."""
        database = f" of {expect.database}" if expect.database else ""
        return database + (f" on {expect.node}" if expect.node else "")

    def _destination(self, expect: Expect) -> str:
        """Return the words that say to which databases an expectation's queries were sent, such as
        " to myapp/users". A node only selects databases, because all clients of a database share
        one history."""
        if expect.among:
            return f" to {expect.database}0…{expect.among - 1}"
        if expect.database:
            return f" to {expect.database}"
        return f" to the databases that clients of {expect.node} use" if expect.node else ""

    def _queries_were(self, expect: Expect) -> str:
        return _were(expect.times, "query", "queries", self._destination(expect))

    def _at(self, expect: Expect) -> str:
        return " at the end" if expect.at is None else f" at {duration(expect.at)}"

    def _when(self, expect: Expect) -> str:
        after = f" after {duration(expect.after)}" if expect.after else ""
        return after + (f" by {duration(expect.at)}" if expect.at is not None else "")

    # These methods evaluate the expectations. ``KINDS`` maps each kind to its method.

    def state(self, expect: Expect) -> Finding:
        internal = internal_of(expect.database)
        states = sorted({machine.state_of_name(internal) for machine in self._machines(expect)})
        if len(states) > 1 and expect.text != "absent":
            # A node that is not a member has no state for the database, so ignore it.
            states = [state for state in states if state != "absent"]
        held = states == [expect.text]
        nodes = f"node {expect.node}" if expect.node else "every node"
        if expect.text == "down":
            text = f"{nodes} was down"
        elif expect.text == "absent" and expect.node:
            text = f"{nodes} had no replica of {expect.database}"
        elif expect.text == "absent":
            text = f"no node had a replica of {expect.database}"
        else:
            replicas = "the replica" if expect.node else "every replica"
            text = f"{replicas}{self._subject(expect)} was {expect.text}"
        return Finding(text + self._at(expect), held, "" if held else f"found: {', '.join(states)}")

    def seen(self, expect: Expect) -> Finding:
        count = len(self._decisions(expect, expect.text))
        held = count == expect.times if expect.times is not None else count > 0
        times = "" if expect.times is None else f" {_times(expect.times)}"
        if expect.at_most is not None:
            held = held and count <= expect.at_most
            times += f" at most {_times(expect.at_most)}"
        return Finding(
            f"“{expect.text}”{self._subject(expect)} was decided{times}{self._when(expect)}",
            held,
            "" if held else _times(count),
        )

    def never(self, expect: Expect) -> Finding:
        decisions = self._decisions(expect, expect.text)
        text = f"“{expect.text}”{self._subject(expect)} was never decided{self._when(expect)}"
        return Finding(
            text,
            not decisions,
            f"at {decisions[0].at / 1e6:.3f} s: {decisions[0].because}" if decisions else "",
        )

    def acknowledged(self, expect: Expect) -> Finding:
        count = sum(history.acknowledged for history in self._histories(expect))
        # Only the count is checked here. The client history checks that every write is still there.
        writes_were = _were(expect.times, "write", "writes", self._destination(expect))
        text = f"at least {writes_were} acknowledged, and none of them was lost"
        return Finding(text, count >= (expect.times or 0), f"found: {count}")

    def answered(self, expect: Expect) -> Finding:
        histories = self._histories(expect)
        attempted = sum(
            _is_in_period(expect, begun) for history in histories for begun in history.begun
        )
        answered = sum(
            _is_in_period(expect, begun) and (not expect.within or waited <= expect.within)
            for history in histories
            for begun, waited in history.waits
        )
        limits = f" within {duration(expect.within)}" if expect.within else ""
        if period := self._when(expect):
            limits += f", of those sent{period}"
        if expect.times == -1:
            return Finding(
                f"every query{self._destination(expect)} was answered{limits}",
                answered == attempted > 0,
                f"{answered} of {attempted}",
            )
        text = f"at least {self._queries_were(expect)} answered{limits}"
        return Finding(text, answered >= (expect.times or 0), f"{answered} of {attempted}")

    def cold(self, expect: Expect) -> Finding:
        count = sum(history.sealed_reads for history in self._histories(expect))
        if expect.within:
            slowest = max(
                (history.slowest_sealed_read for history in self._histories(expect)), default=0
            )
            text = (
                f"at least {self._queries_were(expect)} answered from "
                f"sealed copies, each in {duration(expect.within)}"
            )
            held = count >= (expect.times or 0) and slowest <= expect.within
            return Finding(text, held, f"found: {count}, the slowest in {slowest / 1000:.1f} ms")
        if expect.times == 0:
            return Finding(
                f"no query{self._destination(expect)} was answered from a sealed copy",
                not count,
                f"found: {count}",
            )
        text = f"at least {self._queries_were(expect)} answered from sealed copies"
        return Finding(text, count >= (expect.times or 0), f"found: {count}")

    def failed(self, expect: Expect) -> Finding:
        failed = [query for history in self._histories(expect) for query in history.failed]
        found = f"found: {len(failed)}" + (
            f", the first: {failed[0][1].verdict} {failed[0][1].detail}" if failed else ""
        )
        return Finding(
            f"{self._queries_were(expect)} left unanswered",
            len(failed) == expect.times,
            found,
        )

    def error(self, expect: Expect) -> Finding:
        details = sorted(
            {query.detail for history in self._histories(expect) for _, query in history.failed}
        )
        held = any(expect.text in detail for detail in details)
        return Finding(
            f"a query{self._destination(expect)} got the error “{expect.text}”",
            held,
            "" if held else f"errors: {details}",
        )

    def slowest(self, expect: Expect) -> Finding:
        slowest = max((history.slowest for history in self._histories(expect)), default=0)
        limit = duration(expect.within)
        text = f"no answered query{self._destination(expect)} took longer than {limit}"
        return Finding(text, slowest <= expect.within, f"the slowest {slowest / 1000:.1f} ms")

    def max_wait(self, expect: Expect) -> Finding:
        histories = self._histories(expect)
        longest = max(
            [history.slowest for history in histories]
            + [ended - query.begun for history in histories for ended, query in history.failed],
            default=0,
        )
        text = f"no query{self._destination(expect)} waited longer than {duration(expect.within)}"
        return Finding(text, longest <= expect.within, f"the longest {longest / 1000:.1f} ms")

    def paused(self, expect: Expect) -> Finding:
        internal = internal_of(expect.database)
        count = sum(
            process.stopped and internal in ("", process.start.internal)
            for machine in self._machines(expect)
            for process in machine.processes.values()
        )
        held = count == expect.times
        were = _were(expect.times, "leader", "leaders", self._subject(expect))
        return Finding(f"{were} paused{self._at(expect)}", held, "" if held else f"found: {count}")

    def processes(self, expect: Expect) -> Finding:
        internal = internal_of(expect.database)
        count = sum(
            internal in ("", process.start.internal)
            for machine in self._machines(expect)
            for process in machine.processes.values()
        )
        held = count == expect.times
        were = _were(expect.times, "rqlited process", "rqlited processes", self._subject(expect))
        return Finding(
            f"{were} running{self._at(expect)}",
            held,
            "" if held else f"found: {count}",
        )

    def spread(self, expect: Expect) -> Finding:
        running = [machine.processes.values() for machine in self._machines(expect)]
        awake = [len(processes) for processes in running]
        leaders = [sum(process.leader for process in processes) for processes in running]
        widest = max(max(counts) - min(counts) for counts in (awake, leaders))
        text = f"the nodes' awake replicas and leaders differed by at most {expect.times}"
        found = f"awake: {awake}, leaders: {leaders}"
        return Finding(text + self._at(expect), widest <= (expect.times or 0), found)

    def requests(self, expect: Expect) -> Finding:
        count = self.world.bucket.requests
        text = f"the bucket got {expect.times} requests{self._when(expect)}"
        return Finding(text, count == expect.times, "" if count == expect.times else f"{count}")

    def files(self, expect: Expect) -> Finding:
        internal = internal_of(expect.database)
        machines = self._machines(expect)
        engines = [
            machine.node.engine
            for machine in self.world.machines.values()
            if machine.node is not None
        ]
        incarnations = {
            incarnation
            for engine in engines
            for incarnation in engine.state.by_name.get(internal, ())
        }
        count = sum(
            any(machine.disk.has_files(incarnation) for incarnation in incarnations)
            for machine in machines
        )
        disks = "1 disk" if expect.times == 1 else f"{expect.times or 'no'} disks"
        text = f"{disks} had files{self._subject(expect)}{self._at(expect)}"
        return Finding(
            text, count == expect.times, "" if count == expect.times else f"found: {count}"
        )

    def starts(self, expect: Expect) -> Finding:
        internal = internal_of(expect.database)
        count = sum(
            n
            for machine in self._machines(expect)
            for name, n in machine.started.items()
            if internal in ("", name)
        )
        held = count == expect.times
        text = f"rqlited{self._subject(expect)} was started {_times(expect.times)}"
        return Finding(text, held, "" if held else _times(count))

    def between(self, expect: Expect) -> Finding:
        text = (
            f"“{expect.other}”{self._subject(expect)} followed “{expect.text}” within "
            f"{duration(expect.within)}"
        )
        first = self._decisions(expect, expect.text)
        later = [
            entry
            for entry in self._decisions(expect, expect.other)
            if first and entry.at >= first[0].at
        ]
        if not first or not later:
            return Finding(text, False, f"“{expect.other if first else expect.text}” was not seen")
        took = later[0].at - first[0].at
        return Finding(text, took <= expect.within, f"{took / 1000:.0f} ms")

    def key(self, expect: Expect) -> Finding:
        """Check whether the gateway workers accept an API key. This examines the keys that the
        workers themselves hold, regardless of what the engines know."""
        digest = key_of(expect.text)[1]
        wanted = expect.kind == "accepts"
        machines = self._machines(expect)
        accepted = {
            machine.name: [worker.keys.get(digest, False) for worker in machine.accepting]
            for machine in machines
        }
        wrong_nodes = [
            name
            for name, answers in accepted.items()
            if not answers or any(answer != wanted for answer in answers)
        ]
        verb = "accepted" if wanted else "rejected"
        text = f"every worker{self._subject(expect)} {verb} the key {expect.text}{self._at(expect)}"
        return Finding(
            text, not wrong_nodes, f"not those of {', '.join(wrong_nodes)}" if wrong_nodes else ""
        )


def _is_in_period(expect: Expect, time: int) -> bool:
    return time >= expect.after and (expect.at is None or time <= expect.at)


def _times(count: int | None) -> str:
    return "once" if count == 1 else f"{count} times"


def _were(count: int | None, singular: str, plural: str, which: str) -> str:
    """Return the beginning of a sentence with the right number and verb, such as "2 queries to
    myapp/users were". ``which`` is the text that follows the noun."""
    if count in (0, 1):
        return f"{count or 'no'} {singular}{which} was"
    return f"{count} {plural}{which} were"


KINDS: Final[dict[str, Callable[[Expectations, Expect], Finding]]] = {
    "state": Expectations.state,
    "seen": Expectations.seen,
    "never": Expectations.never,
    "acknowledged": Expectations.acknowledged,
    "answered": Expectations.answered,
    "failed": Expectations.failed,
    "error": Expectations.error,
    "slowest": Expectations.slowest,
    "max_wait": Expectations.max_wait,
    "processes": Expectations.processes,
    "spread": Expectations.spread,
    "paused": Expectations.paused,
    "starts": Expectations.starts,
    "between": Expectations.between,
    "accepts": Expectations.key,
    "rejects": Expectations.key,
    "cold": Expectations.cold,
    "requests": Expectations.requests,
    "files": Expectations.files,
}
