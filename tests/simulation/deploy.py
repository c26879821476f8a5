"""A push that converts the values of hibernating tenants, while one machine misses it.

The invariant is P83: **once a read has shown a schema, or its push has returned, every later
statement and every copy has it, until an undo.** A client checks that by writing back a value that
it has read, so a conversion that is lost or repeated gives another row than plain SQLite.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Literal
from unittest.mock import patch

import trio

from runtime.node.migrations import rollouts
from tests.simulation import checks
from tests.simulation.tenant import EVERYTHING, Rows, State, Tenant, migration, rows_from

if TYPE_CHECKING:
    from tests.simulation.life import Life

Absence = Literal["none", "frozen", "cut off", "deaf", "down"]
Sequel = Literal["write", "pause", "forget", "fork", "undo"]
NO_EARLY_WAVES = {"first": slice(0), "ten": slice(0)}
"""The first two waves would store the migration in all of a life's few tenants."""
_READ_INTERVAL_S = 0.15


class Deploy:
    """``node`` is the number of the machine that misses the push."""

    def __init__(self, life: Life, node: int) -> None:
        self._life = life
        self._cluster = life.cluster
        self._absent = node
        self._present = node + 1
        self._expected: dict[Tenant, Rows] = {}
        """The rows that each tenant has to show."""

    async def play(self, absence: Absence, then: Sequel) -> None:
        life = self._life
        await life._settle()
        for tenant in life.tenants:
            await life._observe_migrations(tenant, self._present)
            await life._mirror(tenant, self._present)
            await life.put_to_sleep(tenant.name)
            tenant.may_change(self._cluster.now())
            script = migration(life._migrations + 1)
            self._expected[tenant] = State.after(tenant.now.image, script).rows
        life._migrations += 1
        with patch.object(rollouts, "_EARLY_WAVES", NO_EARLY_WAVES):
            async with self._missed(absence):
                await self._push_beside_a_reader()
                await self._check_reads(self._present)
                if then == "undo":
                    await self._undo()
            # The first request of the machine that is back decides, since it soon catches up.
            if then == "write":
                await self._write_back()
            await self._check_reads(self._absent)
            if then in ("pause", "forget", "fork"):
                await getattr(self, f"_{then}")()
                await self._write_back()
        for tenant in life.tenants:
            await life._observe(tenant, self._absent)
        self._cluster.counts.update(("deploy", f"deploy {absence}", f"deploy and {then}"))

    @asynccontextmanager
    async def _missed(self, absence: Absence) -> AsyncGenerator[None]:
        machine = self._life._machine(self._absent)
        if absence in ("frozen", "cut off"):
            fault = self._cluster.frozen if absence == "frozen" else self._cluster.partition
            with fault(machine):
                await self._until_down()
                yield
        elif absence == "down":
            await machine.stop()
            await self._until_down()
            yield
            await machine.start()
        else:
            machine.is_deaf = absence == "deaf"
            yield
            machine.is_deaf = False

    async def _until_down(self) -> None:
        """Wait until the others have noticed, because a rehearsal needs the tenants' leaders."""
        node = self._life._machine(self._present)
        while len(node.call(node.parts.node.live)) == 3:  # noqa: ASYNC110
            await trio.sleep(5)

    async def _command(self, name: str, also: tuple[str, ...] = (), **fields: Any) -> str:
        """Run a command of ``torpor migrate`` as the command line does. Returns its problem."""
        route = f"POST admin/migration/{name}"
        for _ in range(20):
            response = await self._life._request(self._present, route, match="t*", **fields)
            if response.problem in ("", *also):
                break
            await trio.sleep(2)
        else:
            raise AssertionError(f"migrate {name} fails: {response}")
        while True:
            listed = await self._life._request(self._present, "GET admin/migration/list")
            states = {status["state"] for status in listed.body.get("items", ())}
            if not listed.problem and states.isdisjoint({"rolling", "undoing"}):
                return response.problem
            await trio.sleep(0.3)

    async def _push_beside_a_reader(self) -> None:
        tenant = self._life.tenants[0]

        async def read_through_each_node() -> None:
            has_seen = False
            while True:
                for node in range(3):
                    if self._life._machine(node) is not self._cluster.isolated:
                        rows = await self._try_read(tenant, node)
                        is_new = rows == self._expected[tenant]
                        assert is_new or rows in (None, tenant.now.rows), rows
                        assert is_new or rows is None or not has_seen, "a schema has gone back"
                        has_seen = has_seen or is_new
                await trio.sleep(_READ_INTERVAL_S)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(read_through_each_node)
            await self._command("push", files=self._life.folder)
            nursery.cancel_scope.cancel()

    async def _try_read(self, tenant: Tenant, node: int) -> Rows | None:
        fields = {"database": tenant.name, "sql": EVERYTHING, "format": "rows", "wake": False}
        response = await self._life._request(node, "POST database/query", **fields)
        return None if response.problem else rows_from(response.body["rows"])

    async def _check_reads(self, node: int) -> None:
        """Check each tenant's reads and its mirror, without storing its migration."""
        for tenant, rows in self._expected.items():
            checks.same_rows(await self._life._read(tenant, node), rows, tenant.name)
            await self._life._mirror(tenant, node, rows)

    async def _write_back(self) -> None:
        life = self._life
        for tenant, rows in self._expected.items():
            mark, _ = rows["account", 1]
            sql = f"UPDATE account SET mark = {mark + 1}"
            key = f"write-back-{next(life._marks)}"
            await life._insist(
                self._absent, "POST database/exec", key, database=tenant.name, sql=sql
            )
            tenant.migrate(life._migrations)
            tenant.run(sql)
            self._expected[tenant] = tenant.now.rows
        listed = await life._insist(self._present, "GET admin/migration/list")
        if [status["state"] for status in listed.body["items"]] != ["done"]:
            await self._command("push", files=life.folder)

    async def _undo(self) -> None:
        # An undo waits for all live nodes, since one could go on with a withdrawn migration.
        self._life._machine(self._absent).is_deaf = False
        await self._command("undo")
        self._life._migrations -= 1
        for tenant in self._expected:
            tenant.restore(tenant.now)  # A tenant that a read has woken was really restored.
            self._expected[tenant] = tenant.now.rows
        await self._check_reads(self._present)

    async def _pause(self) -> None:
        await self._command("pause")
        await self._check_reads(self._absent)

    async def _forget(self) -> None:
        if await self._command("forget", also=("conflict",)):
            await self._command("push", files=self._life.folder, eager=True)
            await self._command("forget")
        await self._check_reads(self._absent)

    async def _fork(self) -> None:
        """Fork a tenant to a name outside its set."""
        life = self._life
        source = life.tenants[0]
        fork = Tenant(f"fork{next(life._marks)}", source.now)
        fields = {"database": source.name, "name": fork.name}
        await life._insist(self._absent, "POST database/fork", also=("exists",), **fields)
        life.created += 1
        checks.same_rows(await life._read(fork, self._present), self._expected[source], "a fork")
        await life._insist(self._present, "POST database/drop", database=fork.name)
