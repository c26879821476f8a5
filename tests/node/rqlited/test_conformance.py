"""Conformance, the real half: the scripts of ``tests/scripts`` play on real rqlited processes,
through the node's own supervisor, and what a client sees is what it sees of the model. A simulator
whose rqlite is kinder than the real one proves nothing."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import psutil
import pytest
import trio
from attrs import Factory, define, evolve

from runtime.common.machine.processes import stopped_threads
from runtime.node.rqlited import raft, raft_log, running
from runtime.node.rqlited.http import RqliteError
from runtime.node.rqlited.preparation import TEN_YEARS
from runtime.node.rqlited.supervisor import StartSpec
from runtime.node.rqlited.wal import readers
from tests.node.rqlited.rqlited_group import Group, group
from tests.node.rqlited.rqlited_world import NODE_ID, Run, World, world
from tests.ports import free_port
from tests.scripts.script import GROUP_SCRIPTS, SCRIPTS, Script
from tests.sim.model_script import GroupStage, Stage

pytestmark = [pytest.mark.real, pytest.mark.long]

OTHER = NODE_ID.rpartition(".")[0] + ".2"
SECONDS = 10.0
NAMES = "abc"


def _failure(error: RqliteError) -> str:
    return "refused" if isinstance(error.__cause__, OSError) else f"error: {error}"


@define
class Real:
    """One supervisor with one directory, played step by step."""

    world: World
    spec: StartSpec
    run: Run | None = None

    async def play(self, script: Script) -> tuple[str, ...]:
        return tuple([await self.step(step) for step in script.steps])

    async def step(self, step: str) -> str:
        verb, *words = step.split()
        outcome: str = await getattr(self, f"_{verb}")(*words)
        return outcome

    async def _start(self, mode: str, *words: str) -> str:
        self.world.runs += 1
        node_id = OTHER if "other" in words else NODE_ID
        self.spec = evolve(self.spec, run=self.world.runs, mode=mode, node_id=node_id)
        self.run = self.world.launch(self.spec)
        try:
            await self.run.until_ready()
        except AssertionError:
            assert self.run.exit is not None
            return self.run.exit.cause
        return "ready"

    def _running(self) -> Run:
        assert self.run is not None
        return self.run

    async def _write(self, value: str) -> str:
        try:
            await self._running().insert(int(value))
        except RqliteError as error:
            return _failure(error)
        return "acknowledged"

    async def _read(self) -> str:
        try:
            return " ".join(str(n) for (n,) in await self._running().rows())
        except RqliteError as error:
            return _failure(error)

    async def _stop(self) -> str:
        return (await self._running().stop()).cause

    async def _kill(self) -> str:
        self._running().kill()
        return (await self._running().until_ended()).cause

    async def _snapshot(self) -> str:
        taken = await self.world.supervisor.snapshot(self.spec.incarnation, SECONDS)
        return "folded" if taken.ok else "failed"

    async def _report(self, seconds: str) -> str:
        run = self._running()
        if seconds == "over":
            while readers(run.files).oldest is not None:  # noqa: ASYNC110 (another process ends to read)
                await trio.sleep(0.05)
            return ""
        await self.world.hold_read_lock(run, float(seconds))
        return ""

    async def _sealed(self) -> str:
        return "yes" if self._running().files.wal_empty else "no"

    async def _lose(self, what: str) -> str:
        files = self._running().files
        if what == "directory":
            self.world.directories.set_aside(files)
        else:
            (files.marker if what == "marker" else files.raft_log).unlink()
        return ""

    async def _move(self) -> str:
        self.spec = evolve(self.spec, advertised=f"127.0.0.1:{free_port()}")
        return ""


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda script: script.name)
async def test_real_rqlited_and_the_model_give_a_client_the_same_outcomes(
    tmp_path: Path, script: Script
) -> None:
    async with world(tmp_path) as w:
        real = await Real(w, w.spec("bootstrap")).play(script)
    assert real == Stage(1).play(script)
    assert real == script.outcomes


@define
class RealGroup:
    """Three supervisors with one member each."""

    group: Group
    leader: str = ""
    paused_in_term: int = 0
    answers: list[str] = Factory(list[str])

    async def play(self, script: Script) -> tuple[str, ...]:
        steps = (step.split() for step in script.steps)
        return tuple([await getattr(self, f"_{verb}")(*words) for verb, *words in steps])

    def _leaders(self) -> dict[int, str | None]:
        """Return the leader that each running member has logged last."""
        worlds = enumerate(self.group.worlds)
        return {
            k: run.leader for k, member_world in worlds for run in member_world.supervisor.running()
        }

    async def _until(self, holds: Callable[[], object]) -> None:
        with trio.fail_after(20):
            while not holds():  # noqa: ASYNC110 (other processes)
                await trio.sleep(0.01)

    async def _start(self, name: str, mode: str) -> str:
        member = NAMES.index(name)
        join = (self.group.specs[0].raft_address,) if mode == "join" else ()
        run = self.group.launch(member, mode, join=join)
        if join:  # until then its log may be blank
            await run.until_ready()
        await self._until(lambda: self._leaders().get(member) is not None)
        return "up"

    async def _stop(self, name: str) -> str:
        return (await self.group.runs[NAMES.index(name)].stop()).cause

    def _process(self, name: str) -> running.Run:
        (run,) = self.group.worlds[NAMES.index(name)].supervisor.running()
        return run

    async def _call(self, name: str, bare: str = "") -> str:
        run = self._process(name)
        if bare:
            run.has_campaigned = False
        assert await raft.campaign(run, trio.current_time() + SECONDS, run.leaders_seen)
        return ""

    async def _demote(self, name: str) -> str:
        await raft.step_down(self._process(name))
        return ""

    async def _raise(self, name: str) -> str:
        assert await raft.raise_term(self._process(name))
        return ""

    def _term(self) -> int:
        return raft_log.end_of(self._process(self.leader).files)[0]

    def _kernel_process(self, name: str) -> psutil.Process:
        process = self._process(name).process
        assert process is not None
        return psutil.Process(process.pid)

    async def _pause(self, name: str) -> str:
        self.paused_in_term = self._term()
        process = self._kernel_process(name)
        process.suspend()
        await self._until(lambda: len(stopped_threads(process.pid)) == process.num_threads())
        return ""

    async def _resume(self, name: str) -> str:
        self._kernel_process(name).resume()
        return ""

    async def _wait(self, seconds: str) -> str:
        await trio.sleep(int(seconds))
        return ""

    async def _terms(self) -> str:
        return str(self._term() - self.paused_in_term)

    async def _check(self, name: str, other: str) -> str:
        address = self.group.address(NAMES.index(other))
        (state,) = await raft.check_followers(self._process(name), [address])
        return state

    async def _confirm(self, name: str, other: str) -> str:
        address = self.group.address(NAMES.index(other))
        return "yes" if await raft.confirms_leadership(self._process(name), address, 1) else "no"

    def _followed(self) -> str:
        leaders = set(self._leaders().values())
        return NAMES[int(leader[1])] if len(leaders) == 1 and (leader := leaders.pop()) else ""

    async def _leader(self, soon: str = "") -> str:
        if soon:
            await trio.sleep(0.5)
        else:
            await self._until(lambda: self._followed() not in ("", self.leader))
        self.leader = self._followed()
        return self.leader or "none"

    async def _write(self, value: str) -> str:
        await self.group.insert(int(value), NAMES.index(self.leader))
        return "acknowledged"

    async def _submit(self, value: str) -> str:
        leader = self._process(self.leader)

        async def write() -> None:
            try:
                await self.group.runs[NAMES.index(self.leader)].insert(int(value))
                self.answers.append("acknowledged")
            except RqliteError as error:
                self.answers.append("unknown" if "leadership lost" in str(error) else str(error))

        before = raft_log.end_of(leader.files)
        self.group.worlds[0].nursery.start_soon(write)
        await self._until(lambda: raft_log.end_of(leader.files) > before)
        return ""

    async def _answer(self, soon: str = "") -> str:
        if soon:
            await trio.sleep(0.5)
        else:
            await self._until(lambda: self.answers)
        return self.answers.pop() if self.answers else "waiting"

    async def _read(self) -> str:
        return " ".join(map(str, await self.group.rows(NAMES.index(self.leader))))


@pytest.mark.parametrize("script", GROUP_SCRIPTS, ids=lambda script: script.name)
async def test_real_raft_group_and_the_model_give_the_same_outcomes(
    tmp_path: Path, script: Script
) -> None:
    async with group(tmp_path, heartbeat=TEN_YEARS) as three:
        real = await RealGroup(three).play(script)
    assert real == GroupStage(1).play(script)
    assert real == script.outcomes
