"""Real rqlited processes keep their TLS identity private, and get it back if it is lost."""

import stat
from pathlib import Path

import psutil
import pytest

from runtime.common.machine import processes
from runtime.common.machine.directories import ReplicaFiles, write_atomic
from runtime.node.rqlited.tls import derive, server_name
from tests.node.rqlited.rqlited_group import group
from tests.node.rqlited.rqlited_world import SECRET

pytestmark = [pytest.mark.real, pytest.mark.long]


def secrets_of(files: ReplicaFiles) -> list[str]:
    """Every line of the private key."""
    lines = files.tls.read_text().splitlines()
    return lines[1 : lines.index("-----END PRIVATE KEY-----")]


async def test_R36_members_share_one_tls_identity_that_is_private_and_never_logged(
    tmp_path: Path,
) -> None:
    async with group(tmp_path) as g:
        await g.create()
        identities = {run.files.tls.read_bytes() for run in g.runs}
        assert identities == {derive(SECRET, g.incarnation, 1)}
        for run, lines in zip(g.runs, g.lines, strict=True):
            assert stat.S_IMODE(run.files.tls.stat().st_mode) == 0o600
            assert not run.files.tls.is_relative_to(run.files.rqlite)
            assert run.ready is not None
            argv = processes.command(run.ready.pid)
            assert {
                f"-node-key={run.files.tls}",
                f"-node-verify-server-name={server_name(g.incarnation)}",
            } < set(argv)
            shown = "\n".join(
                [*argv, *lines, run.files.marker.read_text(), run.files.run.read_text()]
            )
            assert not [line for line in secrets_of(run.files) if line in shown]


@pytest.mark.parametrize("how", ["lost", "torn", "another's"])
async def test_a_member_that_lost_its_identity_derives_it_again(tmp_path: Path, how: str) -> None:
    async with group(tmp_path) as g:
        await g.create()
        await g.insert(1)
        await g.stop()
        lost = g.runs[0].files.tls
        before = lost.read_bytes()
        if how == "lost":
            lost.unlink()
        else:
            lost.write_bytes(before[:100] if how == "torn" else derive(SECRET, "s9-9-ffff", 1))
        await g.start()
        assert lost.read_bytes() == before
        assert stat.S_IMODE(lost.stat().st_mode) == 0o600
        assert await g.rows(0) == [1]
        await g.until_voters(0, g.voters)


async def test_R36_private_file_does_not_inherit_the_mode_of_a_temporary_file_left_by_a_crash(
    tmp_path: Path,
) -> None:
    draft = tmp_path / "tls.pem.new"
    draft.write_bytes(b"half")
    draft.chmod(0o644)
    write_atomic(tmp_path / "tls.pem", b"whole", private=True)
    assert stat.S_IMODE((tmp_path / "tls.pem").stat().st_mode) == 0o600
    assert not draft.exists()


@pytest.mark.parametrize("host", ["127.0.0.2", "::1"])
async def test_R47_rqlited_listens_only_on_loopback_and_advertises_the_relay(
    tmp_path: Path, host: str
) -> None:
    async with group(tmp_path, host=host) as g:
        await g.create()
        await g.insert(1, 2)
        address = f"[{host}]" if ":" in host else host
        for member, run in enumerate(g.runs):
            assert run.ready is not None
            assert run.ready.http_url.endswith(f"@127.0.0.1:{run.spec.http_port}")
            listening = {
                (where.laddr.ip, where.laddr.port)
                for where in psutil.Process(run.ready.pid).net_connections("tcp")
                if where.status == psutil.CONN_LISTEN
            }
            assert listening == {
                ("127.0.0.1", run.spec.http_port),
                ("127.0.0.1", run.spec.raft_port),
            }
            assert (await g.configuration(member))[run.spec.node_id].startswith(f"{address}:")
        await g.stop()
        await g.start()
        assert await g.rows(1) == [1]
