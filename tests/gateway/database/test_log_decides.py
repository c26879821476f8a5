"""A worker uses no file that differs from its replica's log.

There is no node here that would restart rqlited, so these tests show what the worker does by
itself. Each fault is also run without the check (``ablations/sitecustomize.py``).

See ``specs/design/writes.md#the-log-decides``.
"""

from __future__ import annotations

import os
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest

from runtime.common.channel.frames import NewLeader, ReplicaDamaged
from runtime.common.pages.protobuf import delimited, integer
from runtime.common.sql.batch import takeover
from tests.gateway.gateway_world import NO_TLS, post, rows
from tests.gateway.proxy import BATCH, Proxy, behind_proxy
from tests.syscalls import failing

pytestmark = [pytest.mark.real, pytest.mark.tools]

TABLE, INSERT, VALUES = "CREATE TABLE t (v)", "INSERT INTO t VALUES (?)", "SELECT v FROM t"
CHECKED = "with-log-check"


@pytest.fixture(params=[CHECKED, "without-log-check"])
def place(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    ablations = Path(__file__).parents[2] / "common" / "sql" / "ablations"
    monkeypatch.setenv("PYTHONPATH", str(ablations), prepend=os.pathsep)
    (tmp_path / request.param).mkdir()
    return tmp_path / request.param


@contextmanager
def failing_wal(proxy: Proxy) -> Generator[None]:
    assert proxy.rqlited.process is not None
    with failing([proxy.rqlited.process.pid]) as trace:
        yield
    assert trace.failed


async def after_replay(client: httpx.AsyncClient, proxy: Proxy) -> list[list[object]]:
    proxy.rqlited.kill()
    proxy.rqlited.start()
    await proxy.rqlited.ready()
    return await rows(client, VALUES)


async def test_batch_that_fails_on_the_leader_is_not_run_again(place: Path) -> None:
    async with behind_proxy(place, TABLE, wait_timeout_s=0.5) as (world, client, proxy):
        with failing_wal(proxy):
            answer = await post(client, "exec", sql=INSERT, args=["first"])
        later = await post(client, "exec", sql=INSERT, args=["later"])
        if place.name == CHECKED:
            assert answer.json()["may_have_committed"]
            assert world.engine.of(ReplicaDamaged)
        assert await after_replay(client, proxy) == [["first"]]
        assert later.is_error == (place.name == CHECKED)


async def test_leader_that_has_missed_a_takeover_acknowledges_no_fenced_batch(place: Path) -> None:
    """Only the other writer gets rqlited's error."""
    async with behind_proxy(place, TABLE, wait_timeout_s=0.5) as (_, client, proxy):
        async with httpx.AsyncClient(base_url=proxy.rqlited.url, verify=NO_TLS) as rqlited:
            with failing_wal(proxy):
                await rqlited.post("/db/request?transaction&noparse", json=takeover(1))
        answer = await post(client, "exec", sql=INSERT, args=["fenced"])
        assert await after_replay(client, proxy) == []
        assert answer.is_error == (place.name == CHECKED)


async def test_new_leader_that_has_missed_the_last_batch_is_not_read(place: Path) -> None:
    """The worker is not shown rqlited's error, as on a follower, but one changed row."""
    async with behind_proxy(place, TABLE, wait_timeout_s=0.5) as (world, client, proxy):
        proxy.inject((200, delimited(2, delimited(2, integer(2, 1)))))
        with failing_wal(proxy):
            await post(client, "exec", sql=INSERT, args=["missed"])
        world.host.send(None, NewLeader("one-users"))
        await client.get("/v1/database/list")  # This is answered after that frame.
        read = await post(client, "query", sql=VALUES)
        export = await client.get("/v1/database/export?database=users")
        if place.name == CHECKED:
            assert (read.status_code, export.status_code) == (503, 503)
        else:
            assert read.json()["items"] == []
        assert await after_replay(client, proxy) == [["missed"]]


async def test_check_of_an_intact_replica_sends_rqlited_no_request(tmp_path: Path) -> None:
    async with behind_proxy(tmp_path) as (world, client, proxy):
        (await post(client, "exec", sql=TABLE)).raise_for_status()
        (await post(client, "exec", sql=INSERT, args=[1])).raise_for_status()
        paths = [httpx.URL(target).path for target, _ in proxy.requests if "/readyz" not in target]
        assert paths == ["/db/query", "/db/request", BATCH, BATCH]
        assert not world.engine.of(ReplicaDamaged)
