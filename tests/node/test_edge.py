"""Tests of a real node as its operator sees it: TLS, the replacement of workers, logs, and what
``torpor status`` reports about them."""

from __future__ import annotations

import json
import os
import signal
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest
import trio

from runtime.common.confinement import landlock
from runtime.common.machine import signed_tcp
from runtime.common.machine.directories import Directories
from runtime.node.rqlited import credentials
from tests.cli.command import answer, torpor
from tests.gateway.tls_world import Authority
from tests.launcher import DEBUG, Node, event, single_node
from tests.node.command import node
from tests.node.rqlited.rqlited_world import confinement_status
from tests.waits import until_asleep

pytestmark = [pytest.mark.real, pytest.mark.long]


async def replaced(w: Node, before: set[int]) -> set[int]:
    """Waits until the workers of before are gone; those that are there then."""
    with trio.fail_after(30):
        while before & (now := {worker.pid for worker in w.workers()}):  # noqa: ASYNC110  what an operator can see
            await trio.sleep(0.05)
    return now


async def test_restart_command_and_SIGHUP_replace_tls_workers_while_a_database_is_in_use(
    tmp_path: Path,
) -> None:
    certificate, key = Authority().pair().write(tmp_path)
    tls = {"tls_certificate": str(certificate), "tls_key": str(key), "workers": 2}
    async with single_node(tmp_path, gateway={"listen": "127.0.0.1:0"} | tls) as w:
        assert w.gateway.startswith("https://127.0.0.1:")
        await w.execute("orders", "CREATE TABLE t (n INTEGER)")
        first = {worker.pid for worker in w.workers()}
        code, text = await torpor(w, "gateway", "restart")
        assert (code, text) == (
            0,
            "2 of 2 workers are new; the old ones finish their requests and exit\n",
        )
        await w.execute("orders", "INSERT INTO t VALUES (1)")
        second = await replaced(w, first)
        assert len(second) == 2
        os.kill(w.pid, signal.SIGHUP)
        third = await replaced(w, second)
        assert len(third) == 2
        assert await w.rows("orders", "SELECT n FROM t") == [{"n": 1}]

        status = await answer(w, "status")
        assert status["confinement"] == confinement_status().description
        assert status["tls"]["problem"] == ""
        code, text = await torpor(w, "status")
        assert f"certificate until {status['tls']['ends']}" in text
        certificate.write_text("no certificate")
        await w.until(event("the gateway's certificate was not renewed"))
        code, text = await torpor(w, "status")
        assert f"! gateway.tls_certificate {certificate} holds no certificate in PEM" in text
        assert await w.rows("orders", "SELECT n FROM t") == [{"n": 1}]


async def test_R60_old_and_new_workers_log_requests_to_the_log_file_of_the_node(
    tmp_path: Path,
) -> None:
    file = tmp_path / "torpor.log"

    async def logged(path: str, count: int) -> list[dict[str, Any]]:
        with trio.fail_after(20):
            while True:  # a request is logged after its answer
                *whole, _ = file.read_text().split("\n")
                lines = [json.loads(line) for line in whole]  # no line stands within another one
                if sum(line.get("path") == path for line in lines) == count:
                    return lines
                await trio.sleep(0.05)

    logging = {"level": "info", "format": "json", "file": str(file), "access": True}
    async with single_node(tmp_path, logging=logging, gateway={"workers": 2}) as w:
        await w.execute("orders", "CREATE TABLE t (n INTEGER)")
        lines = await logged("/v1/database/exec", 1)
        assert {"request", "database created"} <= {line["event"] for line in lines}
        before = {worker.pid for worker in w.workers()}
        os.kill(w.pid, signal.SIGHUP)
        await replaced(w, before)
        for _ in range(20):
            await w.rows("orders", "SELECT n FROM t")
        assert (
            len({line.get("worker") for line in await logged("/v1/database/query", 20)} - {None})
            > 1
        )
    assert w.lines == [], "nothing on standard error"


def test_R13_unreadable_tls_certificate_fails_the_start_with_a_one_line_error(
    tmp_path: Path,
) -> None:
    config = tmp_path / "node.yaml"
    config.write_text(
        f"node:\n  data_dir: {tmp_path / 'data'}\ngateway:\n  tls_key: k.pem\n  "
        "tls_certificate: c.pem\n"
    )
    for arguments in (["--check"], ["--found"]):
        done = node(config, *arguments)
        assert done.returncode == 2
        wrong = "gateway.tls_certificate: c.pem cannot be read: No such file or directory"
        assert done.stderr == f"torpor: {config}:5: {wrong}\n"
    assert not (tmp_path / "data").exists()


def rqlited_can_open(w: Node, file: Path) -> bool:
    """Have the node's only rqlited attach the file, without the gateway's validation."""
    (rqlited,) = w.rqliteds()
    flags = dict(word.split("=", 1) for word in rqlited.cmdline() if "=" in word)
    host, port = flags["-http-addr"].rsplit(":", 1)
    (place,) = Directories(w.data).replicas()
    password = credentials.password_of(place)
    with closing(HTTPConnection(host)) as connection:
        connection.sock = signed_tcp.client(int(port), password)
        connection.sock.setblocking(True)
        connection.sock.connect((host, int(port)))
        headers = {"Authorization": credentials.authorization(password)}
        connection.request("POST", "/db/query", json.dumps([f"ATTACH '{file}' AS a"]), headers)
        (result,) = json.load(connection.getresponse())["results"]
    return "error" not in result


@pytest.mark.skipif(landlock.abi() < landlock.LEAST, reason="this kernel has no Landlock")
async def test_a_node_confines_its_rqlited_by_default_and_not_when_that_is_switched_off(
    tmp_path: Path,
) -> None:
    outside = tmp_path / "outside.sqlite"
    outside.touch()
    for confine in ("auto", "off"):
        directory = tmp_path / confine
        directory.mkdir()
        async with single_node(directory, rqlite={"confine": confine}) as w:
            await w.execute("orders", "CREATE TABLE t (n INTEGER)")
            assert rqlited_can_open(w, outside) == (confine == "off")


async def test_the_password_of_a_database_is_in_no_log_recording_or_command_line(
    tmp_path: Path,
) -> None:
    async with single_node(tmp_path, hibernation_timeout="2s", logging=DEBUG) as w:
        await w.execute("orders", "CREATE TABLE t (n INTEGER)")
        (place,) = Directories(w.data).replicas()
        password = credentials.password_of(place)
        shown = credentials.authorization(password).partition(" ")[2]
        for process in (*w.workers(), *w.rqliteds()):
            told = [*process.cmdline(), *process.environ().values()]
            assert not [text for text in told if password in text or shown in text]
        await until_asleep([w], "orders")
        assert await w.rows("orders", "SELECT n FROM t") == []
        await w.stop()
        said = json.dumps(w.lines)
        assert password not in said
        assert shown not in said
        written = {file for file in w.data.rglob("*") if file.is_file()}
        assert any(file.parent.name == "recorder" for file in written)
        found = [file for file in written if password.encode() in file.read_bytes()]
        assert found == [place.users]
