"""Nodes that know each other by names."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
import trio

from tests.cli.command import torpor
from tests.launcher import Node, cluster
from tests.node.history.bucket.backups import eventually

pytestmark = [pytest.mark.real, pytest.mark.tools, pytest.mark.disks, pytest.mark.long]

HOSTS = "127.0.0.1 localhost\n" + "".join(f"fd00::{n + 1} db{n}.internal\n" for n in range(3))


def replace(path: Path, text: str) -> None:
    """Write a file as Ansible, ``sed -i`` and NetworkManager do."""
    path.with_suffix(".new").write_text(text)
    path.with_suffix(".new").rename(path)


def give_private_names(directory: Path) -> None:
    """Put an overlay on ``/etc``, in which three names have only IPv6 addresses."""
    layers = f"lowerdir=/etc,upperdir={directory}/upper,workdir={directory}/work"
    commands = [
        f"mkdir {directory} && mount -t tmpfs none {directory}",
        f"mkdir {directory}/upper {directory}/work && mount -t overlay -o {layers} none /etc",
        *(f"ip address add fd00::{n + 1}/64 dev lo nodad" for n in range(3)),
    ]
    subprocess.run(" && ".join(commands), shell=True, check=True)
    replace(Path("/etc/nsswitch.conf"), "hosts: files\n")
    replace(Path("/etc/hosts"), HOSTS)


async def test_names_with_only_ipv6_keep_resolving_after_the_hosts_file_is_replaced(
    tmp_path: Path,
) -> None:
    give_private_names(tmp_path / "etc")
    spare = Node.of(tmp_path / "spare", {})
    code, said = await torpor(spare, "init", "--no-backup", "--no-start", "--address=db0.internal")
    assert code == 0, said
    assert "/ip6/::/tcp/4001" in (spare.data / "settings.yaml").read_text()

    each = [
        {
            "node": {
                "advertise_host": f"db{n}.internal",
                "listen_addresses": [f"/ip6/fd00::{n + 1}/tcp/4001"],
            },
            "gateway": {"internal_listen": f"db{n}.internal:8443"},
        }
        for n in range(3)
    ]
    async with cluster(tmp_path, each=each) as nodes:
        await nodes[0].execute("users", "CREATE TABLE t (n)")
        written = 0
        is_over = False

        async def write() -> None:
            nonlocal written
            while not is_over:
                await nodes[0].execute("users", "INSERT INTO t VALUES (1)")
                written += 1
                await trio.sleep(0.05)

        def pids() -> set[int]:
            return {process.pid for node in nodes for process in node.rqliteds()}

        async def have_restarted() -> bool:
            return len(pids() - before) == len(nodes)

        assert (await torpor(nodes[0], "node", "wait"))[0] == 0
        before = pids()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            replace(Path("/etc/hosts"), HOSTS)
            await eventually(have_restarted)
            for node in nodes[1:]:
                code, said = await torpor(nodes[0], "node", "wait", "--timeout=30s")
                assert code == 0, said
                await node.stop()
                await node.start()
            code, said = await torpor(nodes[0], "node", "wait", "--timeout=30s")
            assert code == 0, said
            is_over = True
        assert await nodes[0].rows("users", "SELECT count(*) AS n FROM t") == [{"n": written}]
