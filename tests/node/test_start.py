"""A node that cannot start prints one line with the cause and what to do, exits with a status other
than zero, and has modified nothing (R13, R61, P60)."""

from __future__ import annotations

import io
import os
import select
import socket
import sqlite3
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import redirect_stderr, redirect_stdout
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from click.testing import CliRunner

from protocol.cluster import upgrade
from protocol.effects import Write
from protocol.wire import codec
from protocol.wire.versions import NEWEST, ClusterVersion, Versions
from runtime.cli.spawned.cluster import formed, node_rpc
from runtime.cli.spawned.node import command, sections, spawned, write_settings
from runtime.node import version_file
from runtime.node.command import main
from runtime.node.network import certificates
from runtime.node.network.identity import DIRECTORY, KEY, SECRET
from runtime.node.rqlited.binary import VARIABLE, find_binary
from runtime.node.store import FILE, Store, check_owner, user_name
from tests import formats
from tests.formats import directory
from tests.harness.network import unshare
from tests.launcher import WAIT_TIMEOUT, cluster, single_node
from tests.node.command import node
from torpor.cli.main import main as torpor


@pytest.fixture
def config(tmp_path: Path) -> Path:
    return write_settings(tmp_path / "node.yaml", sections(tmp_path, {}))


def refused(done: subprocess.CompletedProcess[str], *words: str) -> None:
    assert done.returncode == 2, done
    assert done.stdout == ""
    assert done.stderr.startswith("torpor: ")
    assert done.stderr.count("\n") == 1, done.stderr
    for word in words:
        assert word in done.stderr


def changed(config: Path, **overrides: dict[str, Any]) -> Path:
    settings = sections(config.parent, {})
    for section, values in overrides.items():
        settings[section] = settings.get(section, {}) | values
    return write_settings(config, settings)


@pytest.fixture
def taken() -> Iterator[int]:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        yield listener.getsockname()[1]


def in_process(
    config: Path, *arguments: str, **environment: str
) -> subprocess.CompletedProcess[str]:
    """Like ``node``, for a command that ends before the node runs. It saves 1.5 s of imports."""
    stdout, stderr = io.StringIO(), io.StringIO()
    with patch.dict(os.environ, environment), redirect_stdout(stdout), redirect_stderr(stderr):
        code = main(["--config", str(config), *arguments])
    return subprocess.CompletedProcess(arguments, code, stdout.getvalue(), stderr.getvalue())


def modified(data: Path) -> dict[Path, int]:
    return {path: path.stat().st_mtime_ns for path in (data, *data.rglob("*"))}


@pytest.mark.parametrize(
    ("speaks", "prepared", "word"), [(NEWEST, NEWEST + 1, "old"), (NEWEST + 1, NEWEST, "new")]
)
def test_data_directory_of_an_incompatible_version_is_rejected_and_not_modified(
    config: Path, monkeypatch: pytest.MonkeyPatch, speaks: int, prepared: int, word: str
) -> None:
    assert in_process(config, "--init").returncode == 0
    data, row = config.parent / "data", ClusterVersion(prepared, NEWEST, "7.0.0")
    with Store(data) as store:
        store.write([Write(upgrade.KEY, codec.encode(row))])
    monkeypatch.setattr(version_file, "Versions", partial(Versions, oldest=speaks, newest=speaks))

    before, words = modified(data), (f"too {word} for this data directory", "install Torpor 7.0.0")
    refused(in_process(config), *words)
    refused(in_process(config, "--check"), *words)
    assert modified(data) == before
    (data / version_file.FILE).unlink()
    refused(in_process(config), *words)


def test_data_directory_of_version_0_2_0_is_rejected_with_advice_to_export_and_import(
    config: Path,
) -> None:
    directory.unpack(formats.HERE / "0.2.0", config.parent)
    data = config.parent / "data"
    before, words = modified(data), ("run Torpor 0.2.0 on it", "`torpor export`", "`torpor import`")
    for arguments in ((), ("--check",), ("--found",), ("--init",)):
        refused(in_process(config, *arguments), *words)
    assert modified(data) == before
    (data / version_file.FILE).unlink()
    refused(in_process(config), *words)


def test_R13_invalid_configuration_gives_a_one_line_error_with_its_key_and_creates_nothing(
    config: Path,
) -> None:
    refused(
        in_process(changed(config, database={"replication_factor": 0}), "--found"),
        "node.yaml:7",
        "replication_factor",
    )
    refused(in_process(changed(config, database={"replicas": 3}), "--found"), "database.replicas")
    refused(
        in_process(changed(config), "--found", "--set", "database.rqlite_port=4001"),
        "database.rqlite_port",
    )
    assert not (config.parent / "data").exists()


@pytest.mark.slow
def test_R13_check_option_validates_the_configuration_and_creates_nothing(config: Path) -> None:
    done = node(config, "--check")
    assert (done.returncode, done.stderr) == (0, "")
    assert not (config.parent / "data").exists()


def test_R61_a_missing_rqlited_is_reported_and_nothing_is_founded(config: Path) -> None:
    refused(in_process(config, "--found", **{VARIABLE: "/nowhere/rqlited"}), "/nowhere/rqlited")
    assert not (config.parent / "data").exists()


@pytest.mark.parametrize("argument", ["--found", "--check"])
def test_rqlited_of_another_major_version_is_reported_and_nothing_is_modified(
    config: Path, argument: str
) -> None:
    newer = config.parent / "rqlited"
    newer.write_text("#!/bin/sh\necho 'rqlited v10.3.1 linux amd64'\n")
    newer.chmod(0o700)
    before = sorted(config.parent.rglob("*"))
    refused(
        in_process(config, argument, **{VARIABLE: str(newer)}),
        str(newer),
        "rqlite 10.3.1",
        "rqlited 8.26.7",
        VARIABLE,
    )
    assert sorted(config.parent.rglob("*")) == before


def test_P60_start_without_a_store_advises_torpor_init_and_creates_nothing(config: Path) -> None:
    refused(in_process(config), "torpor init", "no cluster in")
    assert not (config.parent / "data").exists()


@pytest.mark.parametrize("name", ["listen", "internal_listen"])
def test_R61_a_taken_gateway_port_is_reported_before_anything_is_founded(
    config: Path, taken: int, name: str
) -> None:
    refused(
        in_process(changed(config, gateway={name: f"127.0.0.1:{taken}"}), "--found"),
        str(taken),
        f"gateway.{name}",
    )
    assert not (config.parent / "data").exists()


ELSEWHERE = "192.0.2.7"
"""An address for documentation (RFC 5737), which no machine has."""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("setting", "value", "cause"),
    [
        ("gateway.listen", f"{ELSEWHERE}:8080", f"does not have the address {ELSEWHERE}"),
        ("gateway.listen", "[2001:db8::7]:0", "does not have the address 2001:db8::7"),
        ("gateway.listen", "nowhere.invalid:0", "the name nowhere.invalid does not resolve"),
        ("gateway.internal_listen", f"{ELSEWHERE}:0", f"does not have the address {ELSEWHERE}"),
        (
            "node.listen_addresses",
            f"[/ip4/127.0.0.1/tcp/0, /ip4/{ELSEWHERE}/tcp/4001]",
            f"does not have the address {ELSEWHERE}",
        ),
        (
            "node.listen_addresses",
            f"[/ip4/{ELSEWHERE}/tcp/0]",
            f"does not have the address {ELSEWHERE}",
        ),
        ("node.advertise_host", ELSEWHERE, f"does not have the address {ELSEWHERE}"),
        ("node.advertise_host", "nowhere.invalid", "does not resolve"),
    ],
)
def test_address_that_the_machine_lacks_gives_a_one_line_error_and_creates_nothing(
    config: Path, setting: str, value: str, cause: str, capsys: pytest.CaptureFixture[str]
) -> None:
    its = ("--set", f"{setting}={value}", "--set", "gateway.tls_by_proxy=true")
    assert main(["--config", str(config), "--found", *its]) == 2
    said = capsys.readouterr().err
    assert (said.startswith("torpor: "), said.count("\n")) == (True, 1), said
    assert said.endswith(f"{cause}; set {setting}\n"), said
    assert not (config.parent / "data").exists()


def give_away(monkeypatch: pytest.MonkeyPatch, *paths: Path) -> None:
    """Make these paths another user's. Only root can do that, so any other user pretends to be
    somebody else instead."""
    if os.getuid() == 0:
        for path in paths:
            os.chown(path, 54321, -1)
    else:
        monkeypatch.setattr(os, "geteuid", lambda: 54321)


@pytest.mark.parametrize("foreign", ["empty directory", "directory", "store"])
def test_data_directory_of_another_user_is_rejected_before_anything_is_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, foreign: str
) -> None:
    data = tmp_path / "node1" / "data"
    data.mkdir(parents=True)
    config = write_settings(data.parent / "node.yaml", sections(data.parent, {}))
    if foreign != "empty directory":
        assert in_process(config, "--init").returncode == 0
    give_away(monkeypatch, data / FILE if foreign == "store" else data)
    before = modified(tmp_path)

    for arguments in (("--check",), ("--init",), ("--found",), ()):
        refused(in_process(config, *arguments), "run this command as that user", "chown -R")
    backup = [f"--bucket={tmp_path}/bucket", f"--secret-file={tmp_path}/secret"]
    for words in (
        [f"--config={config}", "init", *backup],
        [f"--config={config}", "join", "https://127.0.0.1:1"],
        ["up", f"--dir={tmp_path}"],
    ):
        result = CliRunner().invoke(torpor, words)
        assert result.exit_code != 0
        assert "run this command as that user" in result.output
    assert modified(tmp_path) == before


def test_a_writable_volume_of_root_is_accepted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 54321)
    check_owner(Path("/dev/shm"))


def test_init_advises_a_start_with_its_data_directory_and_its_user(config: Path) -> None:
    elsewhere = f"--set=node.data_dir={config.parent}/elsewhere"
    result = CliRunner().invoke(torpor, [f"--config={config}", "init", "--no-start", elsewhere])
    assert f"`torpor start --config {config} {elsewhere}`" in result.output
    assert f"as the user {user_name(os.geteuid())}" in result.output


@pytest.fixture
def systemd(monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    """The socket on which systemd would wait for the nodes of this test."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        receiver.bind("")  # The kernel chooses an abstract address.
        receiver.settimeout(WAIT_TIMEOUT)
        monkeypatch.setenv("NOTIFY_SOCKET", "@" + receiver.getsockname()[1:].decode())
        yield receiver


@pytest.mark.real
@pytest.mark.tools
async def test_a_node_starts_and_notifies_systemd_without_its_peer_or_a_name_server(
    tmp_path: Path, systemd: socket.socket
) -> None:
    private = unshare("--mount")
    assert private, "this test needs a mount namespace"
    inside = [*private, "sh", "-c", 'mount --bind /dev/null /etc/resolv.conf && exec "$@"', "sh"]
    async with cluster(tmp_path, 2) as (first, second):
        for member in (first, second):
            assert systemd.recv(100) == b"READY=1"
            await member.killed()
        await second.start(start=partial(command, inside=inside))
        assert systemd.recv(100) == b"READY=1"
        assert not (await node_rpc(second, "node check"))["safe"]
        assert {worker.environ().get("NOTIFY_SOCKET") for worker in second.workers()} == {None}
        await first.start()
        await formed([first, second])


def test_R61_an_unwritable_data_directory_is_reported(config: Path) -> None:
    (config.parent / "data").write_text("a file is in the way")
    refused(in_process(config, "--found"), str(config.parent / "data"), "node.data_dir")


@pytest.mark.slow
@pytest.mark.real
@pytest.mark.long
async def test_P60_start_is_rejected_for_a_directory_in_use_a_second_founding_a_taken_port_or_damaged_files(
    tmp_path: Path, taken: int
) -> None:
    async with single_node(tmp_path) as w:
        refused(node(w.config), f"pid {w.pid}", "in use")
        assert await w.stop() == 0
        refused(node(w.config, "--found"), "founded", "already")
        for name in ("gateway.listen", "gateway.internal_listen"):
            refused(node(w.config, "--set", f"{name}=127.0.0.1:{taken}"), str(taken), name)
        its = ("--set", f"gateway.listen={ELSEWHERE}:0", "--set", "gateway.tls_by_proxy=true")
        refused(node(w.config, *its), ELSEWHERE, "; set gateway.listen")
        assert w.leftovers() == []
        identity = tmp_path / "data" / DIRECTORY
        modes = {path.name: path.stat().st_mode & 0o777 for path in identity.iterdir()}
        assert modes == {KEY: 0o600, SECRET: 0o600, certificates.FILE: 0o600}
        (identity / KEY).rename(identity / "kept")
        refused(node(w.config), KEY)
        (identity / "kept").rename(identity / KEY)
        (tmp_path / "data" / FILE).rename(tmp_path / "kept.db")
        (tmp_path / "data" / FILE).write_bytes(b"not a store" * 1000)
        refused(node(w.config), FILE, "damaged")
        (tmp_path / "kept.db").rename(tmp_path / "data" / FILE)
        await w.start()
        await w.execute("orders", "CREATE TABLE t (n INT)")


@pytest.mark.real
@pytest.mark.long
async def test_P60_keys_of_another_node_are_refused(tmp_path: Path) -> None:
    (tmp_path / "one").mkdir()
    (tmp_path / "two").mkdir()
    async with single_node(tmp_path / "one") as one, single_node(tmp_path / "two") as two:
        assert await one.stop() == 0
        assert await two.stop() == 0
        (one.data / DIRECTORY / KEY).write_bytes((two.data / DIRECTORY / KEY).read_bytes())
        refused(node(one.config), "belongs to peer")


@pytest.mark.real
@pytest.mark.long
async def test_unreadable_row_in_the_store_fails_the_start(tmp_path: Path) -> None:
    async with single_node(tmp_path) as w:
        assert await w.stop() == 0
        db = sqlite3.connect(w.data / FILE)
        db.execute("INSERT INTO rows VALUES ('record/x', x'ff00ff')")
        db.commit()
        db.close()
        done = node(w.config)
        assert done.returncode == 2
        assert "cannot be read" in done.stderr.splitlines()[-1]
        assert w.leftovers() == []


@pytest.mark.real
async def test_P60_interrupted_founding_can_be_repeated(tmp_path: Path) -> None:
    config = write_settings(tmp_path / "node.yaml", sections(tmp_path, {}))
    (tmp_path / "data").mkdir()
    Store(tmp_path / "data", create=True).close()  # all that was done before the crash
    refused(node(config), "interrupted", "torpor init")
    async with spawned(config, "--found", data=tmp_path / "data") as running:
        assert running.status()["pid"] == running.pid


@pytest.mark.real
@pytest.mark.parametrize(
    ("module", "cause"),
    [("uvloop", "worker ended before it served"), ("sqlite_vec", "cannot run SQL")],
)
@pytest.mark.long
def test_node_that_cannot_serve_ends_with_the_cause_and_never_says_that_it_serves(
    config: Path, tmp_path: Path, systemd: socket.socket, module: str, cause: str
) -> None:
    """Only a worker needs the first module, and only a sandbox the second."""
    broken = tmp_path / "broken"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", broken], check=True)
    (packages,) = broken.glob("lib/*/site-packages")
    (packages / f"{module}.py").write_text("raise ImportError('built for another system')")
    (packages / "ours.pth").write_text(
        f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})"
    )
    done = subprocess.run(
        [broken / "bin/python", "-m", "runtime.node", "--config", config, "--found"],
        env=os.environ | {VARIABLE: str(find_binary().path)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stdout) == (2, "")
    assert select.select([systemd], [], [], 0)[0] == []
    assert "Traceback" in done.stderr, "the error of the process that has failed is in the log"
    assert cause in done.stderr.splitlines()[-1]
