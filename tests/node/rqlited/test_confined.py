"""Confinement is the second line of defence. An rqlited that an attacker controls can access no
file outside the replica's directory. SQL that no gateway sends stands for that attacker here."""

from __future__ import annotations

import json
import os
import socket
import sqlite3
import sys
from pathlib import Path
from typing import Any

import pytest
import trio

from runtime.common.confinement import confined_start, landlock
from runtime.common.confinement.landlock import DEVICE, OWN, READ, RUN, Confinement, all_with
from runtime.common.machine import signed_tcp
from runtime.common.settings.load import load
from runtime.node.rqlited import confinement as rqlited_confined
from runtime.node.rqlited.confinement import CannotConfine, choose
from tests.node.rqlited.rqlited_world import INCARNATION, Run, binary, world

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(landlock.abi() < landlock.LEAST, reason="this kernel has no Landlock"),
]


async def errors_of(run: Run, endpoint: str, *statements: str) -> str:
    """Send statements to rqlited without validation, and return its errors, or an empty string."""
    async with run.client() as client:
        reply = await client.request(
            "POST", endpoint, 10, json.dumps([[sql] for sql in statements]).encode()
        )
        return " ".join(
            result["error"] for result in json.loads(reply.body)["results"] if "error" in result
        )


@pytest.mark.parametrize("confine", [True, False])
async def test_confined_rqlited_cannot_read_or_write_files_outside_its_directory(
    tmp_path: Path, confine: bool
) -> None:
    """The same statements succeed without confinement, which proves that the confinement is what
    stops them."""
    other, made, copy = (
        tmp_path / "other.sqlite",
        tmp_path / "made.sqlite",
        tmp_path / "copy.sqlite",
    )
    with sqlite3.connect(other) as neighbour:
        neighbour.execute("CREATE TABLE secrets (v)")
        neighbour.execute("INSERT INTO secrets VALUES ('theirs')")
    neighbour.close()
    async with world(tmp_path / "data", confine=confine) as w:
        run = await w.start("bootstrap")
        refused = [
            await errors_of(run, "/db/query", f"ATTACH '{other}' AS a"),
            await errors_of(run, "/db/execute", f"ATTACH '{made}' AS b"),
            await errors_of(run, "/db/execute", f"VACUUM INTO '{copy}'"),
        ]
        if confine:
            assert all("unable to open database" in error for error in refused), refused
            assert not made.exists()
            assert not copy.exists()
        else:
            assert refused == ["", "", ""]
            assert copy.exists()
        await run.insert(1)  # Its own database still serves.
        assert (await run.stop()).cause == "stopped"


async def test_confined_rqlited_can_do_everything_that_its_node_needs(tmp_path: Path) -> None:
    """It applies a transaction of several stages, takes a snapshot, stops and restarts."""
    async with world(tmp_path, confine=True) as w:
        run = await w.start("bootstrap")
        await run.grow(3 << 20)
        await run.insert(1)
        sealed = await w.supervisor.snapshot(INCARNATION, 10)
        assert sealed.ok, sealed.error
        ended = await run.stop()
        assert (ended.cause, ended.wal_empty) == ("stopped", True)
        left = run.files.temporary / "left-by-a-crash"
        left.write_bytes(b"rows")
        run = await w.start("restart")
        assert run.ready is not None
        assert not left.exists()
        assert await run.rows() == [[1]]
        assert (await run.stop()).cause == "stopped"


async def test_confinement_applies_only_to_the_child_process(tmp_path: Path) -> None:
    async with world(tmp_path / "data", confine=True) as w:
        run = await w.start("bootstrap")
        assert run.ready is not None
        assert no_new_privs(Path(f"/proc/{run.ready.pid}/status"))
        assert not any(no_new_privs(thread / "status") for thread in threads())
        async with trio.open_nursery() as nursery:  # in no thread that is used again, either
            for n in range(8):
                nursery.start_soon(
                    trio.to_thread.run_sync, (tmp_path / str(n)).write_bytes, b"here"
                )


def threads() -> list[Path]:
    return list(Path("/proc/self/task").iterdir())


def no_new_privs(status: Path) -> bool:
    (line,) = [line for line in status.read_text().splitlines() if line.startswith("NoNewPrivs")]
    return line.split()[1] == "1"


TRIES = """
import json, os, pathlib, socket, sys
own, outside, secret, port, other = sys.argv[1:]
pathlib.Path(own, "a").mkdir(); pathlib.Path(own, "b").write_bytes(b"b"); os.rename(f"{own}/b", f"{own}/a/b")
failed = []
def tries(name, what):
    try:
        what()
    except OSError as error:
        assert error.errno in (1, 13, 18), error  # a link from elsewhere looks like one from another disk
        failed.append(name)
tries("make", lambda: open(outside + "/made", "x"))
tries("write", lambda: open(secret, "r+"))
tries("read", lambda: open(secret))
tries("truncate", lambda: os.truncate(secret, 0))
tries("move", lambda: os.rename(f"{own}/a/b", outside + "/b"))
tries("link", lambda: os.link(secret, own + "/link"))
tries("list", lambda: os.listdir(outside))
tries("signal", lambda: os.kill(os.getppid(), 0))
tries("fd", lambda: open(f"/proc/{os.getppid()}/environ").read())
tries("bind", lambda: socket.socket().bind(("127.0.0.1", int(other))))
socket.socket().bind(("127.0.0.1", int(port)))
open("/dev/null", "w")
print(json.dumps(failed))
"""


async def test_confinement_denies_files_ports_and_signals_to_any_program(tmp_path: Path) -> None:
    own, secret = tmp_path / "own", tmp_path / "secret"
    own.mkdir()
    secret.write_text("secret")
    ports: list[int] = []
    for _ in range(2):
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            ports.append(probe.getsockname()[1])
    interpreter = str(await trio.Path(sys.executable).resolve())
    python = all_with(RUN, {sys.prefix, sys.base_prefix, interpreter, "/lib", "/lib64", "/usr/lib"})
    confinement = Confinement(
        (
            (own, OWN),
            *python,
            *all_with(READ, ("/etc/ld.so.cache",)),
            *all_with(DEVICE, ("/dev/null",)),
        ),
        (ports[0],),
    )
    command = [sys.executable, "-S", "-c", TRIES, *map(str, (own, tmp_path, secret, *ports))]
    reading, writing = os.pipe()
    process = await confined_start.open_process(
        confinement, command, stdout=writing, start_new_session=True
    )
    os.close(writing)
    with os.fdopen(reading) as said_by_it:
        assert await process.wait() == 0
        denied = set(json.loads(said_by_it.read()))
    version = landlock.abi()
    expected = {"make", "write", "read", "move", "link", "list", "fd"}
    expected |= ({"truncate"} if version >= 3 else set()) | ({"bind"} if version >= 4 else set())
    expected |= {"signal"} if version >= 6 else set()
    assert denied == expected
    assert secret.read_text() == "secret"


async def test_rqlited_is_not_started_if_its_confinement_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with world(tmp_path, confine=True) as w:
        monkeypatch.setattr(landlock, "_RESTRICT_SELF", 2**20)  # no such call
        run = w.launch(w.spec("bootstrap"))
        ended = await run.until_ended()
        assert "Landlock: Function not implemented" in ended.detail
        assert ended.code is None
        assert w.supervisor.pids() == {}
        monkeypatch.undo()
        again = await w.start("bootstrap", run=7)
        assert (await again.stop()).cause == "stopped"


@pytest.mark.parametrize(
    ("wanted", "kernel", "runs", "said"),
    [
        ("auto", landlock.abi(), True, "confined to its directories"),
        ("require", landlock.abi(), True, "confined to its directories"),
        ("off", landlock.abi(), True, "not confined: rqlite.confine is off"),
        ("auto", 1, True, "not confined: this kernel has no Landlock"),
        ("auto", landlock.abi(), False, f"not confined: {binary().path} does not run confined"),
    ],
)
def test_confinement_is_chosen_from_the_setting_the_kernel_and_the_binary(
    monkeypatch: pytest.MonkeyPatch, wanted: Any, kernel: int, runs: bool, said: str
) -> None:
    monkeypatch.setattr(landlock, "abi", lambda: kernel)
    if not runs:  # as a binary whose libraries are somewhere else
        monkeypatch.setattr(rqlited_confined, "RUN", READ)
    status = choose(wanted, binary())
    assert status.description.startswith(said)
    assert status.confine is said.startswith("confined")


@pytest.mark.parametrize("kernel", [0, landlock.abi()])
def test_R61_required_confinement_that_is_unavailable_gives_a_one_line_error(
    monkeypatch: pytest.MonkeyPatch, kernel: int
) -> None:
    monkeypatch.setattr(landlock, "abi", lambda: kernel)
    monkeypatch.setattr(rqlited_confined, "RUN", READ)
    with pytest.raises(CannotConfine, match=r"rqlite\.confine is require, but ") as cannot:
        choose("require", binary())
    assert "\n" not in str(cannot.value)
    assert load(None, ["rqlite.confine=require"]).rqlite.confine == "require"


def test_kernel_without_tcp_signatures_is_reported_or_rejected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert choose("off", binary()).signs
    monkeypatch.setattr(signed_tcp, "_TCP_MD5SIG_EXT", 2**20)  # no such option
    status = choose("auto", binary())
    assert (status.confine, status.signs) == (True, False)
    assert "rejects TCP signatures" in status.unsigned_because
    with pytest.raises(CannotConfine, match="is require, but the kernel rejects TCP signatures"):
        choose("require", binary())
