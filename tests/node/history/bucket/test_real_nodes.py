"""Real nodes with a bucket: the loss of all of them, an outage, damage, erasure and eviction."""

from __future__ import annotations

import os
import shlex
import shutil
import signal
import ssl
import sys
from collections.abc import Iterator
from contextlib import AsyncExitStack, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio
import zstandard
from attrs import Factory, define
from msgspec.structs import replace

from protocol.wire.records import Origin
from runtime.cli.spawned.cluster import formed, node_rpc
from runtime.cli.spawned.node import sections, write_settings
from runtime.common.machine.directories import Directories
from runtime.common.trust.key_ring import new_key
from runtime.node.history.bucket import backup
from runtime.node.history.bucket.catalog import Catalog
from runtime.node.history.bucket.prefix import Prefix
from runtime.node.history.bucket.s3 import TIMEOUT
from runtime.node.history.bucket.service import LATE_S
from runtime.node.history.directory import History
from runtime.node.history.timeline import Timeline
from tests.cli.command import torpor
from tests.cluster.actions import die
from tests.docs.blocks import BUCKET, ROOT, blocks
from tests.launcher import APP, Node, cluster, event, is_live, joining, merged, single_node
from tests.node.history.bucket.backups import (
    ROWS,
    eventually,
    fill,
    opened,
    restorable,
    rows_of,
    settings,
    sleep,
    until_backed_up,
)
from tests.node.history.bucket.cloud import DENIED, Cloud
from tests.node.history.bucket.conftest import S3
from tests.node.history.bucket.seaweed import Seaweed
from tests.ports import free_port
from tests.waits import inspected, until_asleep, until_leader, until_paused, until_rows

pytestmark = [pytest.mark.real, pytest.mark.slow]


async def problems(node: Node, kind: str) -> list[str]:
    found = (await node_rpc(node, "status"))["problems"]
    return [problem["text"] for problem in found if problem["kind"] == kind]


async def about(node: Node) -> dict[str, Any]:
    return (await node_rpc(node, "status"))["bucket"]


async def numbers(node: Node, database: str) -> list[int]:
    return [row["n"] for row in await node.rows(database, ROWS)]


def bytes_of(node: Node, incarnation: str) -> int:
    """Return how many bytes of a database's contents a node has, anywhere in its data directory."""
    return sum(
        size
        for folder, _, names in os.walk(node.data)
        if incarnation in folder
        for name in names
        if name not in ("marker", "size.json", "tls.pem", "users.json")
        for size in _size(Path(folder, name))
    )


def _size(file: Path) -> Iterator[int]:
    with suppress(FileNotFoundError):
        yield file.stat().st_size


async def shell(text: str, directory: Path, data: Path) -> str:
    """Type a block of the guide."""
    torpor = f'torpor() {{ {sys.executable} -m torpor --data-dir {data} "$@"; }}\n'
    done = await trio.run_process(
        ["bash", "-ec", torpor + text],
        cwd=directory,
        env=os.environ | {"PYTHONPATH": str(ROOT), "COLUMNS": "300"},
        capture_stdout=True,
        capture_stderr=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout.decode()


async def request(node: Node, key: str, database: str, ca: str, **more: str) -> httpx.Response:
    """Read as a client that trusts only this CA."""
    url, tls = node.gateway.replace("0.0.0.0", "127.0.0.1"), ssl.create_default_context(cadata=ca)
    async with httpx.AsyncClient(base_url=url, timeout=35, verify=tls) as client:
        body = {"database": database, "sql": ROWS, **more}
        headers = {"Authorization": f"Bearer {key}"}
        return await client.post("/v1/database/query", json=body, headers=headers)


@define
class Site:
    """Machines that are set up by ``torpor init`` and ``join``, without a file of settings. Only
    their ports differ from the guide's. All share the static API key ``keys``."""

    directory: Path
    stack: AsyncExitStack
    keys: dict[str, tuple[str, str]] = Factory(lambda: {APP: new_key()})

    async def machine(self, name: str, command: str) -> tuple[Node, str]:
        """Run the command on a new machine, and start its node. Also returns what it printed."""
        node = Node.of(self.directory / name, self.keys)
        ports = {
            "node.raft_port": node.settings["node"]["raft_port"],
            "node.listen_addresses": f"[/ip4/127.0.0.1/tcp/{free_port()}]",
            "node.join_listen": f"127.0.0.1:{free_port()}",
            "gateway.listen": f"0.0.0.0:{free_port()}",
            "gateway.internal_listen": f"127.0.0.1:{free_port()}",
        }
        # What the command has saved must apply, so the launcher's file must not override it.
        del node.settings["gateway"], node.settings["node"]["listen_addresses"]
        del node.settings["database"]["replication_factor"]
        node.configure(discovery={"health_check_interval": "1s", "discovery_interval": "2s"})
        words = shlex.split(command.replace("history.secret", f"{self.directory}/history.secret"))
        words += [
            "--no-start",
            "--address=127.0.0.1",
            *(f"--set={k}={v}" for k, v in ports.items()),
        ]
        code, printed = await torpor(node, *words[1:])
        assert code == 0, printed
        self.stack.push_async_callback(node.close)
        await node.start()
        return node, printed

    async def join(self, first: Node) -> list[Node]:
        """Add two machines."""
        command, nodes = (await node_rpc(first, "join token", lifetime=600))["command"], [first]

        async def add(number: int) -> None:
            nodes.append((await self.machine(f"{first.directory.name}{number}", command))[0])

        async with trio.open_nursery() as nursery:
            for number in (2, 3):
                nursery.start_soon(add, number)
        await formed(nodes)
        return nodes


def guide(url: str) -> list[str]:
    """The commands of the guide's page, for this bucket."""
    page = [block.text for block in blocks("sh") if block in BUCKET]
    return [text.replace("s3://backups/torpor", url) for text in page]


async def lose(*nodes: Node) -> None:
    await die(*nodes)
    for node in nodes:
        shutil.rmtree(node.data)


@pytest.mark.parametrize(
    "url",
    [pytest.param("directory", marks=pytest.mark.long), pytest.param("s3", marks=S3)],
    indirect=True,
)
async def test_cluster_restored_twice_from_its_bucket_keeps_rows_keys_and_tokens(
    tmp_path: Path, url: str
) -> None:
    init, status, _, restore = guide(url)
    async with AsyncExitStack() as stack:
        site = Site(tmp_path, stack)
        # With this lag, the crash comes before the journal has sent anything.
        first, _ = await site.machine("a", f"{init} --set history.keep=30d --set history.lag=1h")
        nodes, ca = await site.join(first), (await node_rpc(first, "status"))["ca"]
        # The status names the bucket once as a setting of this node, and once for each node.
        assert (await torpor(first, *status.split()[1:]))[1].count(url) == 4
        for name in ("asleep", "dropped"):
            await fill(first, name, 1)
        await node_rpc(first, "bookmark", app=APP, database="asleep", name="one")
        early = datetime.now(UTC).isoformat()
        await fill(first, "asleep", 2)
        await sleep(nodes, "asleep")
        await node_rpc(first, "drop", app=APP, name="dropped")
        await node_rpc(first, "set", app=APP, name="asleep", sleep_after=77.0)
        await node_rpc(first, "app set", app=APP, databases=9)
        key, revoked_key = [
            await node_rpc(first, "key create", app=APP, scope="admin") for _ in range(2)
        ]
        await node_rpc(first, "key revoke", id=revoked_key["id"])
        async with first.client() as client:
            body = {"database": "asleep"}
            revoked = (await client.post("/v1/database/create-token", json=body)).json()["token"]
            (await client.post("/v1/database/revoke-tokens", json=body)).raise_for_status()
            token = (await client.post("/v1/database/create-token", json=body)).json()["token"]
        await fill(nodes[1], "crashed", 3, 4)
        await node_rpc(first, "set", app=APP, name="crashed", block_writes=True)
        await die(*nodes)
        async with trio.open_nursery() as nursery:
            for node in nodes:
                node.configure(history={"lag": "1s"})
                nursery.start_soon(node.start)

        async def has_no_lag() -> bool:
            return all([(await about(node))["lag_seconds"] == 0 for node in nodes])

        await eventually(has_no_lag)
        await until_backed_up(tmp_path, url, asleep=[1, 2], crashed=[3, 4])
        await lose(*nodes)

        old = opened(tmp_path, url).objects
        before = old.list("")
        secret = f"--secret-file={tmp_path / 'history.secret'}"
        code, said = await torpor(first, "extract", url, str(tmp_path / "out"), secret)
        assert code == 0, said
        files = (tmp_path / "out" / APP).iterdir()
        assert {file.stem: rows_of(file) for file in files} == {"asleep": [1, 2], "crashed": [3, 4]}
        assert '"operation":"key revoke"' in (tmp_path / "out" / "audit.jsonl").read_text()
        first, printed = await site.machine("b", restore)
        assert "2 databases and 1 API keys" in printed
        assert "history.keep=30d" in printed
        assert await problems(first, "restoring")
        own = (await about(first))["url"]
        assert f"backs itself up to {own}" in printed
        assert old.list("") == before
        old.delete(stored.name for stored in before)  # as the guide allows now
        nodes = await site.join(first)
        last = nodes[2]

        async def read(text: str, database: str, **more: str) -> list[int] | int:
            reply = await request(last, text, database, ca, **more)
            return (
                [row["n"] for row in reply.json()["items"]]
                if reply.is_success
                else reply.status_code
            )

        await first.until(event("cluster restored", databases=2))
        assert await read(key["key"], "crashed") == [3, 4]
        assert await read(token, "asleep") == [1, 2]
        for node in nodes:
            assert (await request(node, key["key"], "asleep", ca)).json()["asleep"]
        assert (
            await read(key["key"], "asleep", at="one")
            == await read(key["key"], "asleep", at=early)
            == [1]
        )
        assert await read(revoked, "asleep") == await read(revoked_key["key"], "asleep") == 401
        assert (await inspected(last, "asleep"))["sleep_after"] == 77.0
        assert (await inspected(last, "crashed"))["block_writes"]
        assert await inspected(last, "dropped") == {}
        assert [app["max_databases"] for app in await node_rpc(last, "apps")] == [9]
        page = await node_rpc(last, "history", app=APP, database="asleep", grep="INSERT")
        undo = page["entries"][0]["position"]
        await node_rpc(last, "fork", app=APP, database="asleep", name="fork", at=early)
        await node_rpc(last, "restore", app=APP, database="asleep", before=undo)
        await fill(last, "asleep", 5)
        await until_backed_up(tmp_path, url, asleep=[1, 5], crashed=[3, 4], fork=[1])
        assert (await node_rpc(first, "cluster status"))["problems"] == []
        await lose(*nodes)

        last, _ = await site.machine("c", f"{restore} --set database.replication_factor=1")
        await last.until(event("cluster restored", databases=3))
        assert await read(token, "asleep") == [1, 5]
        assert await read(key["key"], "asleep", at="one") == [1]
        assert await read(key["key"], "crashed") == [3, 4]
        entries = (await node_rpc(last, "audit"))["entries"]
        assert {"key revoke", "fork"} <= {entry["operation"] for entry in entries}


@pytest.mark.long
async def test_restore_rehearsal_does_not_write_to_the_bucket_and_a_real_restore_warns_the_old_cluster(
    tmp_path: Path, directory: str
) -> None:
    init, _, waive, restore = guide(directory)
    async with AsyncExitStack() as stack:
        site = Site(tmp_path, stack)
        old, _ = await site.machine("old", f"{init} --set database.replication_factor=1")
        code, printed = await torpor(old, *waive.split()[1:])
        assert (code, "has a bucket" in printed) == (1, True), printed
        await fill(old, "users", 1)
        early = datetime.now(UTC).isoformat()
        await fill(old, "users", 2)
        await until_backed_up(tmp_path, directory, users=[1, 2])
        await old.stop()

        files = sorted(Path(directory).rglob("*"))  # noqa: ASYNC240
        copy, _ = await site.machine("copy", f"{restore} --no-backup --at {early}")
        assert await numbers(copy, "users") == [1]
        page = await node_rpc(copy, "history", app=APP, database="users", grep="restored to")
        await node_rpc(
            copy, "restore", app=APP, database="users", before=page["entries"][0]["position"]
        )
        assert await numbers(copy, "users") == [1, 2]
        assert (await node_rpc(copy, "status"))["problems"] == []
        assert sorted(Path(directory).rglob("*")) == files  # noqa: ASYNC240
        await copy.stop()

        new, _ = await site.machine("new", restore)
        users = (await inspected(new))["incarnation"]

        async def downloaded() -> bool:
            """Whether the history was downloaded. That must happen without a query, so that the
            bucket does not remain the only copy."""
            return History(Directories(new.data).histories / users).timeline().head() is not None

        await eventually(downloaded)
        await fill(new, "users", 3)
        await until_backed_up(tmp_path, (await about(new))["url"], users=[1, 2, 3])
        assert len([*await trio.Path(directory).iterdir()]) == 2
        await old.start()
        await eventually(lambda: problems(old, "superseded"))
        assert (await node_rpc(new, "status"))["problems"] == []


async def test_bucket_outage_blocks_no_write_and_an_idle_database_sends_no_requests(
    tmp_path: Path, directory: str
) -> None:
    """The database hibernates by its timeout. An operator's ``sleep`` would add an entry to the
    audit log, whose upload sends requests too."""
    history = settings(tmp_path, directory)
    async with single_node(tmp_path, hibernation_timeout="1s", history=history) as node:
        await fill(node, "users", 1)
        await until_backed_up(tmp_path, directory, users=[1])
        away = await trio.Path(directory).rename(tmp_path / "away")
        await fill(node, "users", 2)
        await until_asleep([node])
        await fill(node, "users", 3)
        await eventually(lambda: problems(node, "bucket-behind"))
        assert "create or mount it" in (await problems(node, "bucket-behind"))[0]
        await trio.sleep(0.5)
        assert (await node_rpc(node, "figures"))["bucket_lag_seconds"] >= 0.5
        await away.rename(directory)
        await until_backed_up(tmp_path, directory, users=[1, 2, 3])
        await until_asleep([node])

        async def quiet() -> bool:
            if await problems(node, "audit-behind"):
                return False  # An upload has failed in the outage, and has yet to be repeated.
            before = await about(node)
            await trio.sleep(1)
            return before == await about(node) and before["lag_seconds"] == 0

        await eventually(quiet)
        # The repeated upload may have overtaken the checkpoint of that hibernation, which is then
        # left to the next one.
        await numbers(node, "users")
        await until_asleep([node])
        await eventually(quiet)
        assert not await problems(node, "bucket-behind")
        before = await about(node)
        assert await numbers(node, "users") == [1, 2, 3]  # it wakes, and nothing is written
        await until_asleep([node])
        await trio.sleep(0.5)
        assert await about(node) == before

        node.configure(history={"lag": "1h"}, database={"hibernation_timeout": "60s"})
        await node.stop()
        await node.start()
        await fill(node, "users", 4)
        await node.stop()  # it sends what it has
        assert restorable(tmp_path, directory) == {"users": [1, 2, 3, 4]}

        files = sorted(Path(directory).rglob("*"))  # noqa: ASYNC240
        node.configure(history=settings(tmp_path / "data", directory))
        await node.start()
        await fill(node, "users", 5)
        await eventually(lambda: problems(node, "bucket-behind"))
        assert "another history secret" in (await problems(node, "bucket-behind"))[0]
        assert sorted(Path(directory).rglob("*")) == files  # noqa: ASYNC240


@pytest.mark.tools
@pytest.mark.long
async def test_hanging_bucket_delays_no_write_wake_or_shutdown(
    tmp_path: Path, s3: str, server: Seaweed
) -> None:
    async with single_node(tmp_path, history=settings(tmp_path, s3)) as node:
        await fill(node, "users", 1)
        await until_backed_up(tmp_path, s3, users=[1])

        async def knows_its_lag() -> bool:
            return (await about(node))["lag_seconds"] is not None

        # A node that has not read the bucket's catalog yet reports its lag as unknown.
        await eventually(knows_its_lag)
        server.process.send_signal(signal.SIGSTOP)
        try:
            with trio.fail_after(TIMEOUT):  # so nothing has waited for a request's end
                await fill(node, "users", 2)
                await sleep([node], "users")
                await fill(node, "users", 3)

                async def behind() -> bool:
                    return ((await about(node))["lag_seconds"] or 0) > 0.5

                await eventually(behind)
                await node.stop()
                await node.start()
                assert await numbers(node, "users") == [1, 2, 3]
        finally:
            server.process.send_signal(signal.SIGCONT)
        await until_backed_up(tmp_path, s3, users=[1, 2, 3])


@pytest.mark.long
async def test_the_bucket_gets_every_write_and_drop_after_an_outage_a_crash_and_a_hung_node(
    tmp_path: Path, directory: str
) -> None:
    """Each fault has a database of its own, which no client uses afterwards."""
    bucket, away = trio.Path(directory), trio.Path(tmp_path / "away")
    async with cluster(tmp_path, history=settings(tmp_path, directory)) as nodes:
        first = nodes[0]

        async def start_all() -> None:
            async with trio.open_nursery() as nursery:
                for node in nodes:
                    nursery.start_soon(node.start)

        async def has_no_lag() -> bool:
            return all([(await about(node))["lag_seconds"] == 0 for node in nodes])

        for name in ("outage", "dropped"):
            await fill(first, name, 1)
        await until_backed_up(tmp_path, directory, outage=[1], dropped=[1])
        await bucket.rename(away)
        await fill(first, "outage", 2, 3)
        await node_rpc(first, "drop", app=APP, name="dropped")  # only the journal names it
        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(node.stop)
        await start_all()
        await eventually(lambda: problems(first, "bucket-behind"))
        assert "It is unknown whether" in (await problems(first, "bucket-behind"))[0]
        assert [(await about(node))["lag_seconds"] for node in nodes] == [None] * 3
        assert "lag unknown" in (await torpor(first, "status"))[1]
        await away.rename(bucket)
        await until_backed_up(tmp_path, directory, outage=[1, 2, 3])

        await fill(first, "crash", 1)
        await bucket.rename(away)  # or the journal would mostly win the race against SIGKILL
        await fill(first, "crash", 2, 3)
        await die(*nodes)
        await away.rename(bucket)
        await start_all()
        await eventually(has_no_lag)
        assert restorable(tmp_path, directory) == {"outage": [1, 2, 3], "crash": [1, 2, 3]}

        await fill(first, "hung", 1)
        leader = await until_leader(nodes, "hung")
        other = next(node for node in nodes if node is not leader)
        os.kill(leader.pid, signal.SIGSTOP)
        try:
            await fill(other, "hung", 2, 3)
            rows = {name: [1, 2, 3] for name in ("outage", "crash", "hung")}
            await until_backed_up(tmp_path, directory, **rows)
        finally:
            os.kill(leader.pid, signal.SIGCONT)


@pytest.mark.long
async def test_restarted_node_does_not_warn_of_old_writes_that_the_journal_has(
    tmp_path: Path, directory: str
) -> None:
    history = settings(tmp_path, directory, lag="1s")
    async with cluster(tmp_path, hibernation_timeout="10m", history=history) as nodes:
        first, restarted, _ = nodes
        rows = {f"shop{number}": [1] for number in range(10)}
        for name in rows:
            await fill(first, name, 1)
        await until_backed_up(tmp_path, directory, **rows)
        await trio.sleep(LATE_S + 2)
        await restarted.stop()
        await fill(first, "shop0", 2)
        await restarted.start()

        async def has_no_lag() -> bool:
            assert not await problems(restarted, "bucket-behind")
            return (await about(restarted))["lag_seconds"] == 0

        await eventually(has_no_lag)


@pytest.mark.long
async def test_bucket_gets_the_writes_between_the_pauses_of_a_database(
    tmp_path: Path, directory: str
) -> None:
    async with cluster(tmp_path, history=settings(tmp_path, directory)) as nodes:
        for row in (1, 2, 3):
            await fill(nodes[0], "orders", row)
            await until_paused(nodes, "orders")
            await until_backed_up(tmp_path, directory, orders=[*range(1, row + 1)])


def contents(prefix: Prefix) -> bytes:
    """The names of all objects, and the plain text of journal and catalog."""
    found = [prefix.objects.list(folder) for folder in ("journal", "catalog", "db")]
    plain = [zstandard.decompress(prefix.objects.read(stored)) for stored in (*found[0], *found[1])]
    return b"".join([*plain, *(stored.name.encode() for stored in found[2])])


@pytest.mark.tools
@pytest.mark.long
async def test_secret_is_rotated_once_every_node_has_the_new_key(tmp_path: Path, s3: str) -> None:
    history = settings(tmp_path, s3)
    file, new = trio.Path(history["secret_file"]), f"{'ab' * 32}\n"
    async with cluster(tmp_path, history=history) as nodes:

        async def restart_until(text: str, *restarted: Node) -> None:
            async def is_reported() -> bool:
                found = (await node_rpc(nodes[0], "cluster status"))["problems"]
                return any(text in problem["text"] for problem in found)

            for node in restarted:
                await node.stop()
                await node.start()
            await eventually(is_reported)

        await fill(nodes[0], "users", 1)
        await node_rpc(nodes[0], "app set", app=APP, databases=9)
        await sleep(nodes, "users")
        await until_backed_up(tmp_path, s3, users=[1])
        old = opened(tmp_path, s3).objects

        await file.write_text(new + await file.read_text())
        await restart_until("has started with another first key", nodes[0])
        await fill(nodes[0], "users", 2)
        await until_backed_up(tmp_path, s3, users=[1, 2])
        assert {stored.key_id for stored in old.list("")} == {old.secret.id.hex()}

        await restart_until("No object of the backup needs an older key", *nodes[1:])
        await file.write_text(new)
        await until_backed_up(tmp_path, s3, users=[1, 2])
        objects = opened(tmp_path, s3).objects
        assert objects.list("audit")
        for stored in objects.list(""):
            objects.read(stored)


@pytest.mark.long
async def test_node_repairs_damaged_objects_in_the_bucket_and_erases_a_tenant_there(
    tmp_path: Path, directory: str
) -> None:
    async with single_node(tmp_path) as node:
        await fill(node, "users", 1)
        await sleep([node], "users")
        await node.stop()
        node.configure(history=settings(tmp_path, directory, test_every="1s"))
        await node.start()
        await node.until(event("restore tested"))  # it was uploaded without a wake
        await fill(node, "users", 2)
        await sleep([node], "users")
        await until_backed_up(tmp_path, directory, users=[1, 2])
        prefix, users = opened(tmp_path, directory), (await inspected(node))["incarnation"]

        def newest() -> list[Path]:
            listed = prefix.listing(users)
            whole = Timeline(users, listed)
            needed = whole.plan(Origin(users, whole.head())).segments
            return [
                Path(directory, prefix.objects.cluster, listed[segment][0].name)
                for segment in needed
            ]

        for harm in ("damage", "loss"):
            await node.until(event("restore tested"), since=len(node.lines))
            since = len(node.lines)
            if harm == "damage":
                newest()[0].write_bytes(newest()[0].read_bytes()[:-1])
            else:
                shutil.rmtree(newest()[0].parent)
            failed = await node.until(event("restore test failed"), since=since)
            assert ("is damaged" if harm == "damage" else "no history") in failed["because"]
            await node.until(event("restore tested"), since=node.lines.index(failed))
            assert restorable(tmp_path, directory) == {"users": [1, 2]}
            assert (await about(node))["faults"] == 0

        # Nothing but the catalog names a database, so only a comparison can put that back.
        for folder in ("catalog", "journal"):
            shutil.rmtree(Path(directory, prefix.objects.cluster, folder))
        await until_backed_up(tmp_path, directory, users=[1, 2])

        await fill(node, "tenant", "a secret")
        await sleep([node], "tenant")
        await fill(node, "tenant", "b secret")
        await fill(node, "users", 3)
        await until_backed_up(tmp_path, directory, users=[1, 2, 3], tenant=["a secret", "b secret"])
        tenant = (await inspected(node, "tenant"))["incarnation"]
        traces = (b"tenant", f"db/{tenant}".encode())
        assert all(trace in contents(prefix) for trace in traces)
        assert (await node_rpc(node, "erase", app=APP, name="tenant", drop=True))["done"]
        assert not any(trace in contents(prefix) for trace in traces)
        journal = [span for _, entry in prefix.batches(prefix.journal()) for span in entry.ranges]
        assert {span.history for span in journal} <= {users}
        assert restorable(tmp_path, directory) == {"users": [1, 2, 3]}

        # No member has this database, so nobody can repair its backup.
        ((known, _),) = backup.survey(prefix, tmp_path / "spool").databases
        prefix.update(Catalog({"f" * 16 + "-1-00000000": replace(known, name="orphan")}))
        (loss,) = [
            loss for loss in backup.survey(prefix, tmp_path / "spool").losses if "orphan" in loss
        ]

        async def is_reported() -> bool:
            return any(loss in text for text in await problems(node, "backup-incomplete"))

        await eventually(is_reported)
        assert (await about(node))["faults"]


async def test_H7_H8_bucket_keeps_only_the_retention_window_and_an_evicted_database_is_downloaded_again(
    tmp_path: Path, directory: str
) -> None:
    history = settings(tmp_path, directory, keep="1s", evict_after="1s")
    async with single_node(tmp_path, history=history) as node:
        for name in ("users", "dropped"):
            await fill(node, name, 1, 2)
        await until_backed_up(tmp_path, directory, users=[1, 2], dropped=[1, 2])
        await node_rpc(node, "drop", app=APP, name="dropped")
        prefix, users = opened(tmp_path, directory), (await inspected(node))["incarnation"]
        await sleep([node], "users")
        await node.until(event("files evicted"))
        assert not bytes_of(node, users)

        async def tidy() -> bool:
            kinds = [segment.kind for segment in prefix.listing(users) if not segment.empty]
            histories = {stored.name.split("/")[1] for stored in prefix.objects.list("db")}
            return (kinds, histories, prefix.journal()) == (["checkpoint"], {users}, [])

        await eventually(tidy)
        (copy := tmp_path / "copy").mkdir()  # of all that an idle node has of an evicted database
        for file in node.data.glob("torpor.db*"):
            shutil.copy(file, copy)
        code, said = await torpor(node, "extract", str(copy), str(tmp_path / "out"))
        assert (code, f"{APP}/users is not extracted: only the bucket" in said) == (1, True), said
        away = await trio.Path(directory).rename(tmp_path / "away")
        reply = await node.post("query", "users", ROWS)
        assert (reply.status_code, "create or mount it" in reply.text) == (503, True), reply.text
        await away.rename(directory)
        (stored,) = (
            stored
            for kept in prefix.listing(users).values()
            for stored in kept
            if stored.size > 200
        )
        file = trio.Path(directory, prefix.objects.cluster, stored.name)
        await file.write_bytes((intact := await file.read_bytes())[:-1])
        reply = await node.post("query", "users", ROWS)
        assert (reply.status_code, "is damaged" in reply.text) == (503, True), reply.text
        await file.write_bytes(intact)
        await fill(node, "users", 3)
        assert await numbers(node, "users") == [1, 2, 3]
        await until_backed_up(tmp_path, directory, users=[1, 2, 3])


@pytest.mark.tools
@pytest.mark.long
async def test_H7_evicted_database_supports_all_operations_and_survives_the_loss_of_its_cluster(
    tmp_path: Path, s3: str
) -> None:
    history = settings(tmp_path, s3, evict_after="2s")
    (old := tmp_path / "old").mkdir()
    async with cluster(old, history=history) as nodes:
        first, last = nodes[0], nodes[2]

        async def torpor(text: str) -> str:
            return await shell(f"torpor {text}", tmp_path, last.data)

        async def until_evicted(name: str) -> None:
            key = (await inspected(first, name))["incarnation"]

            async def gone() -> bool:
                return not any(bytes_of(node, key) for node in nodes)

            await eventually(gone, 60)

        await fill(first, "users", 1)
        await node_rpc(first, "bookmark", app=APP, database="users", name="one")
        for name, value in (("users", 2), ("dropped", 7)):
            await fill(first, name, value)
            await sleep(nodes, name)
        await until_evicted("users")
        await until_evicted("dropped")
        assert "INSERT INTO t" in await torpor(f"history {APP}/users")
        await torpor(f"export {APP}/users users.sqlite")
        assert rows_of(tmp_path / "users.sqlite") == [1, 2]
        await torpor(f"fork {APP}/users {APP}/fork")
        assert await numbers(first, "fork") == [1, 2]
        await node_rpc(first, "drop", app=APP, name="dropped")
        await torpor(f"undrop {APP}/dropped")
        assert await numbers(first, "dropped") == [7]
        await sleep(nodes, "users")
        await until_evicted("users")
        await torpor(f"restore {APP}/users --at one")
        await fill(first, "users", 3)
        await sleep(nodes, "users")
        await until_evicted("users")
        await until_backed_up(tmp_path, s3, users=[1, 3], fork=[1, 2], dropped=[7])
        assert not await problems(first, "bucket-behind")
        await die(*nodes)

    before = opened(tmp_path, s3).objects
    (place := tmp_path / "new" / "node0").mkdir(parents=True)
    write_settings(tmp_path / "node.yaml", sections(place, {}))
    init = f"torpor init --config node.yaml --from {s3} --secret-file history.secret"
    await shell(init, tmp_path, place / "data")
    async with cluster(tmp_path / "new", founded=True, history=history) as nodes:
        first = nodes[0]
        await first.until(event("cluster restored", databases=3))
        await until_evicted("users")
        own = (await about(first))["url"]
        await until_backed_up(tmp_path, own, users=[1, 3], fork=[1, 2], dropped=[7])
        before.delete([stored.name for stored in before.list("")])  # as the guide allows
        for name, rows in (("users", [1, 3]), ("fork", [1, 2]), ("dropped", [7])):
            await until_evicted(name)
            assert await numbers(first, name) == rows


@pytest.mark.tools
@pytest.mark.long
async def test_recovery_takes_from_the_bucket_the_writes_that_the_surviving_replica_missed(
    tmp_path: Path, s3: str, cloud: Cloud
) -> None:
    async with cluster(tmp_path, history=settings(tmp_path, s3)) as nodes:
        behind, *lost = nodes
        await fill(lost[0], "users", 1)
        await until_rows(behind, [1])
        await die(behind)
        await until_leader(lost)
        await fill(lost[0], "users", 2)
        await until_backed_up(tmp_path, s3, users=[1, 2])
        await die(*lost)
        for node, rows in zip(nodes, ([1], [1, 2], [1, 2]), strict=True):
            code, said = await torpor(node, "extract", str(node.data), str(node.directory / "out"))
            assert (code, "may lack the last writes" in said) == (0, True), said
            assert rows_of(node.directory / "out" / APP / "users.sqlite") == rows
        behind.configure(node={"join_listen": f"127.0.0.1:{free_port()}"})
        await behind.start()
        command = (await node_rpc(behind, "join token", lifetime=600))["command"].split()[1:]
        code, said = await torpor(Node.of(tmp_path / "new", {}), *command, "--no-start")
        assert (code != 0, "first run `torpor node retire PEER`" in said) == (True, True), said
        for node in lost:
            await node_rpc(behind, "retire", peer=node.peer)
        cloud.rule = lambda _request: DENIED
        code, said = await torpor(behind, "recover", "--all", "--yes")
        assert (code, "may have newer writes" in said) == (1, True), said
        cloud.misbehave()
        cloud.slow_down(6)  # That is longer than a node repeats a request.
        code, said = await torpor(behind, "recover", "--all", "--yes")
        assert (code, "Retrying" in said, "users is recovered" in said) == (0, True, True), said
        assert await numbers(behind, "users") == [1, 2]


@pytest.mark.tools
@pytest.mark.long
async def test_recovery_learns_from_the_bucket_of_creations_and_drops_that_the_survivor_missed(
    tmp_path: Path, s3: str
) -> None:
    history = settings(tmp_path, s3)
    async with cluster(tmp_path, history=history) as nodes, AsyncExitStack() as stack:
        behind, *lost = nodes
        await fill(lost[0], "users", 1)
        await until_rows(behind, [1])
        await die(behind)
        await until_leader(lost)
        await fill(lost[0], "late", 2)
        await fill(lost[0], "taken", 3)
        await node_rpc(lost[0], "drop", app=APP, name="users")
        await until_backed_up(tmp_path, s3, late=[2], taken=[3])
        await die(*lost)
        await behind.start()
        for node in lost:
            await node_rpc(behind, "retire", peer=node.peer)
        for place in (tmp_path / "new1", tmp_path / "new2"):
            place.mkdir()
            new = await stack.enter_async_context(
                single_node(place, found=False, history=history, **joining(behind))
            )
            await behind.until(is_live(new))
            await new.until(merged)
        await fill(behind, "other", 4)  # the survivor's catalog hides nothing from init --from
        await until_backed_up(tmp_path, s3, late=[2], taken=[3], other=[4])
        await fill(behind, "taken", 5)

        _, said = await torpor(behind, "recover", "--all", "--dry-run")
        assert f"{APP}/late needs a recovery: only the bucket has it" in said
        code, said = await torpor(behind, "recover", "--all", "--yes")
        assert (code, f"{APP}/late is recovered" in said) == (1, True), said
        assert f"torpor drop {APP}/users" in said
        assert f"torpor undrop {APP}/taken --into" in said
        assert [await numbers(behind, name) for name in ("late", "taken")] == [[2], [5]]
        for command in (
            f"drop {APP}/users --yes",
            f"drop {APP}/taken --yes",
            f"recover {APP}/taken --yes",
            f"undrop {APP}/taken --into newer",
            f"drop {APP}/other --yes",
        ):
            code, said = await torpor(behind, *command.split())
            assert code == 0, said
        await fill(behind, "late", 6)
        await until_backed_up(tmp_path, s3, late=[2, 6], taken=[3], newer=[5])
        assert await node_rpc(behind, "recover", all=True) == []
