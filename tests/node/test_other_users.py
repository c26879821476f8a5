"""Another Unix user of a node's machine gets nothing from its replicas. These tests need root, in
order to become that user."""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from runtime.node.rqlited import salvage
from runtime.node.rqlited.binary import find_binary
from tests.launcher import single_node
from tests.node.rqlited.rqlited_world import world
from tests.node.sleeper import asleep_with_a_row, loopback_ports
from tests.ports import free_port
from tests.waits import until_asleep

pytestmark = pytest.mark.real

AS_NOBODY = """
import encodings.idna, json, os, select, socket, sys
from runtime.common.machine.directories import Directories
os.setgroups([])
os.setgid(65534)
os.setuid(65534)
"""
CONNECT = """
reached = set()
print(flush=True)
while not select.select([sys.stdin], [], [], 0.001)[0]:
    for port in map(int, sys.argv[1:]):
        for source in ("127.0.0.1", "127.0.0.2"):
            try:
                socket.create_connection(("127.0.0.1", port), 0.002, (source, 0)).close()
                reached.add(port)
            except OSError:
                pass
print(json.dumps([*reached]))
"""
READ = """
print(json.dumps([path for path in sys.argv[1:] if os.access(path, os.R_OK)]))
"""
PREPARE = """
directories = Directories(sys.argv[1])
os.umask(0o022)
(directories.data_dir / "shop_orders").mkdir()
(directories.data_dir / "store").touch()
directories.prepare()
"""


def as_nobody(program: str, *arguments: object) -> list[str]:
    return [sys.executable, "-c", AS_NOBODY + program, *map(str, arguments)]


@contextmanager
def connecting(*ports: int) -> Generator[set[int]]:
    """Have ``nobody`` connect to these ports again and again during the block. Afterwards the set
    has those that have let it in."""
    reached: set[int] = set()
    command = as_nobody(CONNECT, *ports)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline()
        yield reached
        reached.update(json.loads(process.communicate()[0]))


def readable(*paths: Path) -> list[str]:
    return json.loads(subprocess.check_output(as_nobody(READ, *paths)))


@pytest.fixture
def public() -> Iterator[Path]:
    """A directory that every user may enter, unlike ``tmp_path``."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        Path(name).chmod(0o755)
        yield Path(name)


async def test_other_user_reaches_no_port_or_file_of_a_replica_that_wakes(public: Path) -> None:
    async with single_node(public, hibernation_timeout="500ms") as node:
        ports = await asleep_with_a_row(node)
        gateway = int(node.gateway.rpartition(":")[2])
        with connecting(gateway, *ports) as reached:
            await node.execute("orders", "INSERT INTO t VALUES (8)")
            assert loopback_ports(node) == ports
            environments = [Path(f"/proc/{child.pid}/environ") for child in node.processes()]
            assert readable(public, *node.data.rglob("*"), *environments) == [str(public)]
            await until_asleep([node], "orders")
        assert reached == {gateway}
        # The entries are private by themselves, as they must be in a volume that belongs to root.
        node.data.chmod(0o755)
        assert readable(*node.data.rglob("*")) == []
        assert await node.rows("orders", "SELECT n FROM t") == [{"n": 7}, {"n": 8}]


def test_entries_of_a_volume_that_belongs_to_root_become_private(public: Path) -> None:
    public.chmod(0o777)
    subprocess.run(as_nobody(PREPARE, public), check=True)
    assert (public / "shop_orders").stat().st_mode & 0o777 == 0o700
    assert (public / "store").stat().st_mode & 0o777 == 0o600


async def test_other_user_reaches_no_port_of_the_rqlited_of_an_import(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with world(tmp_path / "source") as source:
        run = await source.start("bootstrap")
        await run.insert(1)
        await run.stop()
    ports = [free_port(), free_port()]
    with connecting(*ports) as reached:
        monkeypatch.setattr(salvage, "free_port", lambda _host: ports.pop())
        assert salvage.replay(find_binary(), run.files.rqlite, tmp_path / "replayed")
    assert reached == set()
