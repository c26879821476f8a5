"""Several real members of one database, each on a node of its own: data directory, supervisor and
relay."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from socket import AF_INET, AF_INET6, create_server

import trio
from attrs import define, evolve, field

from runtime.common.machine.ports import LOOPBACK
from runtime.common.settings.kinds import Address
from runtime.node.rqlited.http import RqliteError
from runtime.node.rqlited.relay import Relay
from runtime.node.rqlited.supervisor import Exit, Ready, StartSpec
from tests.node.rqlited.rqlited_world import INCARNATION, NAME, Level, Run, World, world
from tests.ports import free_port

WITHIN = 30.0


@define(eq=False)
class Group:
    """``specs``: each member's last start. ``down``: peers that do not answer. ``lines``: what each
    member's rqlited said."""

    worlds: list[World]
    incarnation: str
    specs: list[StartSpec]
    runs: list[Run] = field(factory=list)
    lines: list[list[str]] = field(factory=list)

    @property
    def voters(self) -> tuple[str, ...]:
        return tuple(sorted(spec.node_id for spec in self.specs))

    def address(self, member: int) -> str:
        return self.specs[member].raft_address

    def launch(self, member: int, mode: str = "restart", **changes: object) -> Run:
        """Start a member, whose sources are all others."""
        self.worlds[member].runs += 1
        others = tuple(f"n{other}" for other in range(len(self.worlds)) if other != member)
        given = {
            "run": self.worlds[member].runs,
            "mode": mode,
            "join": (),
            "sources": others,
        } | changes
        self.specs[member] = evolve(self.specs[member], **given)  # type: ignore[arg-type]
        run = self.worlds[member].launch(self.specs[member])
        self.runs[member : member + 1] = [run]
        return run

    async def create(self) -> list[Ready]:
        """Bootstrap all members; returns when each is ready."""
        voters = tuple((spec.node_id, spec.raft_address) for spec in self.specs)
        for member in range(len(self.worlds)):
            self.launch(member, "bootstrap", voters=voters)
        ready = [await run.until_ready() for run in self.runs]
        for member in range(len(self.worlds)):
            await self.until_voters(member, self.voters)
        return ready

    async def until_voters(self, member: int, voters: tuple[str, ...]) -> None:
        with trio.fail_after(WITHIN):
            while (
                await self.worlds[member].supervisor.probe(self.incarnation, strong=True)
            ).voters != voters:
                assert self.runs[member].exit is None, self.runs[member].exit
                await trio.lowlevel.checkpoint()

    async def until_addresses(self, member: int, wanted: dict[str, str]) -> None:
        with trio.fail_after(WITHIN):
            while await self.configuration(member) != wanted:
                await trio.lowlevel.checkpoint()

    async def start(self, *members: int) -> None:
        """Start members again as they were, all at once, until each is ready."""
        for member in members or range(len(self.worlds)):
            self.launch(member)
        for member in members or range(len(self.worlds)):
            await self.runs[member].until_ready()

    async def stop(self, *members: int) -> list[Exit]:
        chosen = [self.runs[member] for member in members or range(len(self.worlds))]
        for run in chosen:
            run.supervisor.terminate(run.spec.incarnation, run.spec.run, 10)
        return [await run.until_ended() for run in chosen]

    async def leader(self) -> int:
        """The member that leads now."""
        with trio.fail_after(WITHIN):
            while True:
                await trio.lowlevel.checkpoint()
                for member, member_world in enumerate(self.worlds):
                    if (await member_world.supervisor.probe(self.incarnation)).leader:
                        return member

    async def insert(self, n: int, member: int = 0) -> None:
        """Insert a row through this member. Retry while the member knows no leader, because rqlited
        has then not accepted the write."""
        with trio.fail_after(WITHIN):
            while True:
                try:
                    # A new leader may not have applied its predecessor's batches yet.
                    await self.runs[member].writer_state("strong")
                    return await self.runs[member].insert(n)
                except RqliteError as error:
                    if "leader not found" not in str(error):
                        raise
                await trio.sleep(0.02)

    async def rows(self, member: int = 0, level: Level = "strong") -> list[int]:
        """Query the rows, and retry until there is a response, because the leader may just have
        failed."""
        with trio.fail_after(WITHIN):
            while True:
                try:
                    return [n for (n,) in await self.runs[member].rows(level)]
                except RqliteError:
                    await trio.lowlevel.checkpoint()

    async def remove(self, node_id: str) -> None:
        """Take a server out of the Raft configuration. On a busy machine the leader may have lost
        its lease by the time it is asked: then the next one is."""
        body = json.dumps({"id": node_id}).encode()
        with trio.fail_after(WITHIN):
            while True:
                async with self.runs[await self.leader()].client() as client:
                    reply = await client.request("DELETE", "/remove", 5, body)
                if reply.status != 503:
                    break
        assert reply.status == 200, reply

    async def configuration(self, member: int = 0) -> dict[str, str]:
        """Node id → Raft address of every voter in this member's own Raft configuration."""
        async with self.runs[member].client() as client:
            return dict((await client.store(5)).addresses)


@asynccontextmanager
async def group(
    data: Path,
    n: int = 3,
    *,
    incarnation: str = INCARNATION,
    heartbeat: float = 1.0,
    host: str = LOOPBACK,
) -> AsyncIterator[Group]:
    """``heartbeat``: Raft's timeout. With a shorter one, a busy machine deposes leaders. ``host``:
    where the relays listen."""
    async with AsyncExitStack() as stack:
        lines: list[list[str]] = [[] for _ in range(n)]
        worlds: list[World] = []
        specs: list[StartSpec] = []
        for k in range(n):
            http, raft, family = free_port(), free_port(), AF_INET6 if ":" in host else AF_INET
            listener = stack.enter_context(create_server((host, 0), family=family))
            address = str(Address(host, listener.getsockname()[1]))
            specs.append(
                StartSpec(NAME, incarnation, 0, f"n{k}.{incarnation}.0", http, raft, address)
            )
            member = world(
                data / f"n{k}",
                heartbeat,
                on_line=lambda _, line, log=lines[k]: log.append(line),
                relay=Relay(listener, (raft, raft)),
            )
            worlds.append(await stack.enter_async_context(member))
        yield Group(worlds, incarnation, specs, lines=lines)
