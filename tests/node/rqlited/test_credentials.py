"""Only the members of a database and their gateways can send requests to its rqlited."""

import stat
from pathlib import Path

import httpx
import psutil
import pytest

from runtime.node.rqlited import credentials
from tests.node.rqlited.rqlited_group import group
from tests.node.rqlited.rqlited_world import Run, world

pytestmark = pytest.mark.real

ENDPOINTS = (
    ("GET", "/db/query?q=SELECT%201"),
    ("POST", "/db/query"),
    ("POST", "/db/execute"),
    ("POST", "/db/request"),
    ("GET", "/db/backup"),
    ("POST", "/db/load"),
    ("POST", "/boot"),
    ("POST", "/snapshot"),
    ("DELETE", "/remove"),
    ("GET", "/status"),
    ("GET", "/nodes"),
    ("GET", "/readyz"),
    ("GET", "/debug/vars"),
    ("GET", "/debug/pprof/cmdline"),
)


async def statuses(run: Run, **options: object) -> set[int]:
    address = f"http://127.0.0.1:{run.spec.http_port}"
    async with httpx.AsyncClient(base_url=address, timeout=20, **options) as client:  # type: ignore[arg-type]
        return {
            (await client.request(method, target, content=b'["SELECT 1"]')).status_code
            for method, target in ENDPOINTS
        }


async def test_rqlited_rejects_requests_without_the_password(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        password = credentials.password_of(run.files)
        assert await statuses(run) == {401}
        assert await statuses(run, auth=(credentials.USER, "wrong")) == {401}
        assert await statuses(run, auth=("", password)) == {401}
        await run.insert(1)
        assert await run.rows() == [[1]]


async def test_password_is_only_in_a_file_that_its_owner_alone_can_read(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        assert run.ready is not None
        password = credentials.password_of(run.files)
        process = psutil.Process(run.ready.pid)
        assert password in run.files.users.read_text()
        assert stat.S_IMODE(run.files.users.stat().st_mode) == 0o600
        assert password not in " ".join((*process.cmdline(), *process.environ().values()))
        assert password not in repr(run.ready)


async def test_password_file_is_rewritten_at_each_start(tmp_path: Path) -> None:
    """The file may be unreadable, or missing, as in a directory from before there were
    passwords."""
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        await run.insert(1)
        await run.stop()
        run.files.users.unlink()
        run = await w.start("restart")
        assert await run.rows() == [[1]]
        await run.stop()
        run.files.users.write_text("[")
        run.files.users.chmod(0)
        run = await w.start("restart")
        assert await run.rows() == [[1]]
        assert await statuses(run) == {401}


async def test_members_accept_forwarded_requests_and_reject_the_password_of_another_database(
    tmp_path: Path,
) -> None:
    async with group(tmp_path / "one") as g, group(tmp_path / "two", 1, incarnation="s2-1") as two:
        await g.create()
        await two.create()
        leader = await g.leader()
        follower = (leader + 1) % 3
        await g.insert(1, follower)  # which passes it on
        assert await g.rows(follower) == [1]
        foreign = credentials.password_of(two.runs[0].files)
        async with g.runs[leader].client() as client:
            client.password = foreign
            for method, target in ENDPOINTS:
                assert (await client.request(method, target, 20, b'["SELECT 1"]')).status == 401
