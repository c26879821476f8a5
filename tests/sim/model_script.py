"""Plays a conformance script on the model of rqlited, without an engine or a node."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any

from attrs import evolve

from protocol.effects import Mode, Start
from protocol.inputs import Cause
from protocol.limits import SECOND
from sim.rqlite.disk import Directory, Disk
from sim.rqlite.entries import Entry
from sim.rqlite.host import Host
from sim.rqlite.member import Member, Outcome
from sim.rqlite.raft import Groups
from sim.rqlite.rqlited import Rqlited, bootstrap
from sim.schedule import Schedule
from tests.scripts.script import Script

INCARNATION, NODE_ID, OTHER = "s1-1-abcd", "QmPeer.s1-1-abcd.1", "QmPeer.s1-1-abcd.2"
NEVER = 60 * SECOND


def _started(groups: Groups, host: Host, start: Start) -> Start:
    """As in the engine, a bootstrap writes the directory, and a restart follows."""
    if start.mode != "bootstrap":
        return start
    voters = ((start.node_id, f"{host.address}:{host.port}"),)
    assert bootstrap(groups, host, evolve(start, voters=voters)) == ("bootstrapped", "")
    return evolve(start, mode="restart")


class Stage:
    """One machine with one directory. Each step of the script runs until it has an outcome."""

    def __init__(self, seed: int) -> None:
        self.schedule = Schedule()
        self.host = Host(self.schedule, Random(seed), Disk(Random(seed)))
        self.groups = Groups()
        self.process: Rqlited | None = None
        self.seen: list[str] = []
        self.runs = 0

    def play(self, script: Script) -> tuple[str, ...]:
        return tuple(self.step(step) for step in script.steps)

    def step(self, step: str) -> str:
        verb, *words = step.split()
        return str(getattr(self, f"_{verb}")(*words))

    def _until_seen(self) -> str:
        deadline = self.schedule.now + NEVER
        while not self.seen:
            assert self.schedule.now < deadline
            self.schedule.run(self.schedule.now + 1000)
        return self.seen.pop()

    def _record(self, what: str) -> None:
        self.seen.append(what)

    def _start(self, mode: Mode, *words: str) -> str:
        self.runs += 1
        node_id = OTHER if "other" in words else NODE_ID
        start = Start("app_users", INCARNATION, self.runs, mode, node_id)
        start = _started(self.groups, self.host, start)
        self.process = Rqlited(
            self.groups, self.host, start, lambda _: self._record("ready"), self._exited
        )
        self.process.on_leader = self._on_leader
        return self._until_seen()

    def _on_leader(self, member: Member) -> None:
        """Start the election, as the engine does. The real process has short timers instead."""
        if self.process is not None and not member.known_leader:
            self.process.timeout_now()

    def _exited(self, _process: Rqlited, _code: int | None, cause: Cause, _detail: str) -> None:
        self._record(cause)

    def _write(self, value: str) -> str:
        assert self.process is not None
        self.process.append(self._replied, "write", Entry((int(value),)))
        return self._until_seen()

    def _read(self) -> str:
        assert self.process is not None
        self.process.read(self._replied, "read", strong=True)
        return self._until_seen()

    def _replied(self, context: Any, outcome: Outcome, rows: list[int], count: int) -> None:
        if outcome != "ok":
            self._record(outcome)
        else:
            self._record("acknowledged" if context == "write" else " ".join(map(str, rows[:count])))

    def _stop(self) -> str:
        assert self.process is not None
        self.process.terminate("script")
        return self._until_seen()

    def _kill(self) -> str:
        assert self.process is not None
        self.process.kill()
        return self._until_seen()

    def _snapshot(self) -> str:
        assert self.process is not None
        self.process.snapshot(lambda ok, _applied: self._record("folded" if ok else "failed"))
        seen = self._until_seen()
        if seen == "failed":
            self._directory().whole = True  # as the node does it (P36)
        return seen

    def _report(self, seconds: str) -> str:
        assert self.process is not None
        if seconds == "over":
            self.schedule.run(self.process.reading_until)
        else:
            self.process.read(lambda *_: None, "report", lasts=int(seconds) * SECOND)
        return ""

    def _directory(self) -> Directory:
        found = self.host.disk.directory(INCARNATION)
        assert found is not None
        return found

    def _sealed(self) -> str:
        return "yes" if self._directory().wal_empty else "no"

    def _lose(self, what: str) -> str:
        if what == "directory":
            self.host.disk.move_to_trash(INCARNATION)
        elif what == "marker":
            self._directory().marker = None
        else:
            self._directory().raft = False
        return ""

    def _move(self) -> str:
        self.host.port += 1
        return ""


class GroupStage:
    """Three machines with one member each."""

    def __init__(self, seed: int) -> None:
        self.schedule, self.groups = Schedule(), Groups()
        self.hosts = {
            name: Host(self.schedule, Random(f"{seed}{name}"), Disk(Random(seed)), name=name)
            for name in "abc"
        }
        self.running: dict[str, Rqlited] = {}
        self.seen: list[str] = []
        self.answers: list[str] = []
        self.leader = ""
        self.paused_in_term = 0

    def play(self, script: Script) -> tuple[str, ...]:
        steps = (step.split() for step in script.steps)
        return tuple(str(getattr(self, f"_{verb}")(*words)) for verb, *words in steps)

    def _until(self, holds: Callable[[], object]) -> None:
        deadline = self.schedule.now + 20 * SECOND
        while not holds():
            assert self.schedule.now < deadline
            self.schedule.run(self.schedule.now + 1000)

    def _start(self, name: str, mode: Mode) -> str:
        first = self.hosts["a"]
        join = (f"{first.address}:{first.port}",) if mode == "join" else ()
        start = Start("app_users", INCARNATION, 1, mode, f"{name}.{INCARNATION}.0", join)
        process = self.running[name] = Rqlited(
            self.groups,
            self.hosts[name],
            _started(self.groups, self.hosts[name], start),
            lambda _: None,
            lambda *end: self.seen.append(end[2]),
        )
        self._until(lambda: process.known_leader is not None)
        return "up"

    def _stop(self, name: str) -> str:
        self.running.pop(name).terminate("script")
        self._until(lambda: self.seen)
        return self.seen.pop()

    def _call(self, name: str, bare: str = "") -> str:
        process = self.running[name]
        if process.has_campaigned and not bare:
            process.raise_term()
        process.has_campaigned = True
        process.timeout_now(transfer=True)  # A script may depose a stable leader.
        return ""

    def _demote(self, name: str) -> str:
        self.running[name].step_down()
        return ""

    def _raise(self, name: str) -> str:
        self.running[name].raise_term()
        return ""

    def _term(self) -> int:
        leader = self.running[self.leader]
        assert leader.group is not None
        return leader.group.term_of(leader)

    def _pause(self, name: str) -> str:
        self.paused_in_term = self._term()
        self.running[name].unused = True
        self.running[name].rest(stops=True)
        return ""

    def _resume(self, name: str) -> str:
        self.running[name].unused = False
        self.running[name].proceed()
        return ""

    def _wait(self, seconds: str) -> str:
        self.schedule.run(self.schedule.now + int(seconds) * SECOND)
        return ""

    def _terms(self) -> str:
        return str(self._term() - self.paused_in_term)

    def _responding(self, name: str) -> Rqlited | None:
        process = self.running.get(name)
        return None if process is None or process.paused else process

    def _check(self, name: str, other: str) -> str:
        own, follower = self.running[name], self._responding(other)
        assert own.group is not None
        return "unreachable" if follower is None else own.group.state_of(follower, own)

    def _confirm(self, _name: str, other: str) -> str:
        process = self._responding(other)
        return "yes" if process is not None and process.leader else "no"

    def _followed(self) -> str:
        leaders = {rqlited.known_leader for rqlited in self.running.values()}
        return (leaders.pop() or "")[:1] if len(leaders) == 1 else ""

    def _leader(self, soon: str = "") -> str:
        if soon:
            self.schedule.run(self.schedule.now + SECOND // 2)
        else:
            self._until(lambda: self._followed() not in ("", self.leader))
        self.leader = self._followed()
        return self.leader or "none"

    def _write(self, value: str) -> str:
        self._submit(value)
        return self._answer()

    def _submit(self, value: str) -> str:
        def replied(_context: object, outcome: Outcome, *_rows: object) -> None:
            self.answers.append({"ok": "acknowledged", "reset": "unknown"}.get(outcome, outcome))

        self._until(lambda: self.running[self.leader].replayed)
        self.running[self.leader].append(replied, None, Entry((int(value),)))
        return ""

    def _answer(self, soon: str = "") -> str:
        if soon:
            self.schedule.run(self.schedule.now + SECOND // 2)
        else:
            self._until(lambda: self.answers)
        return self.answers.pop() if self.answers else "waiting"

    def _read(self) -> str:
        def replied(_context: object, _outcome: Outcome, rows: list[int], count: int) -> None:
            self.seen.append(" ".join(map(str, rows[:count])))

        self._until(lambda: self.running[self.leader].replayed)
        self.running[self.leader].read(replied, None, strong=True)
        self._until(lambda: self.seen)
        return self.seen.pop()
