"""The demo of ``make run`` completes, serves other tools while it is up, and leaves no process
behind."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import httpx
import psutil
import pytest
import trio

from tests.cli.spawned.leftovers import REPOSITORY, leftovers
from tests.sim.command import in_new_process

pytestmark = [pytest.mark.real, pytest.mark.slow]

COLUMNS = 100


async def demo(directory: Path, **environment: str) -> trio.Process:
    return await trio.lowlevel.open_process(
        [sys.executable, "-m", "runtime.cli.demo", "--dir", str(directory)],
        cwd=REPOSITORY,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env=os.environ | environment,
        start_new_session=True,
    )


async def printed(process: trio.Process, until: str = "") -> str:
    assert process.stdout is not None
    text = ""
    with trio.fail_after(90):
        async for chunk in process.stdout:
            text += chunk.decode()
            if until and until in text:
                break
    return text


async def test_R65_single_demo_run_leaves_no_process_and_its_recordings_replay_exactly(
    tmp_path: Path,
) -> None:
    process = await demo(tmp_path / "run", ONCE="1")
    text = await printed(process)
    assert await process.wait() == 0, text
    steps = re.findall(r"^ *([a-z ]+?) +[\d.]+ m?s  ", text, re.MULTILINE)
    assert steps == ["create", "write", "read", "hibernate", "read again", "wake"], text
    assert max(map(len, text.splitlines())) <= COLUMNS, text
    assert "no process, no socket, no open file" in text
    assert leftovers(tmp_path) == []
    stories = ""
    for number in (1, 2, 3):
        recording = str(tmp_path / "run" / f"node{number}" / "data" / "recorder")
        done = in_new_process("replay", recording, "--story")
        assert done.returncode == 0, done.stdout + done.stderr
        assert "every effect is the one recorded, byte for byte" in done.stdout
        assert "demo_notes  woken — " in done.stdout, "each node woke its own member"
        stories += done.stdout
    for decided in ("database created", "hibernated"):  # by whoever coordinated
        assert f"demo_notes  {decided} — " in stories


@pytest.mark.long
async def test_demo_keeps_serving_until_ctrl_c(tmp_path: Path) -> None:
    process = await demo(tmp_path / "run", ONCE="")
    text = await printed(process, until="Ctrl-C stops them")
    path = tmp_path / "run" / "cluster.json"
    assert path.stat().st_mode & 0o777 == 0o600
    cluster = json.loads(path.read_text())
    assert all(psutil.pid_exists(pid) for pid in cluster["pids"])
    exported = f"export TORPOR_URL={cluster['gateways'][1]} TORPOR_KEY={cluster['key']}\n"
    assert exported in text, "the examples of the guide need it"
    with_default_directory = text.replace(str(tmp_path / "run"), "/tmp/torpor-12345678")
    assert max(map(len, with_default_directory.splitlines())) <= COLUMNS, text
    async with httpx.AsyncClient(
        base_url=cluster["gateways"][0], verify=False
    ) as client:  # plain HTTP
        client.headers["Authorization"] = f"Bearer {cluster['key']}"
        reply = await client.get("/v1/database/list")
        assert reply.json() == {"databases": [cluster["database"]]}
    process.send_signal(signal.SIGINT)
    text += await printed(process)
    assert await process.wait() == 0, text
    assert leftovers(tmp_path) == []


@pytest.mark.long
async def test_ctrl_c_during_the_demo_leaves_no_process(tmp_path: Path) -> None:
    process = await demo(tmp_path / "run")
    await printed(process, until="The first statement creates it")
    process.send_signal(signal.SIGINT)
    text = await printed(process)
    assert await process.wait() == 1, text
    assert leftovers(tmp_path) == []


async def test_R61_demo_without_rqlited_gives_a_one_line_error(tmp_path: Path) -> None:
    process = await demo(tmp_path / "run", TORPOR_RQLITED="/nowhere/rqlited")
    text = await printed(process)
    assert await process.wait() == 2
    assert text.startswith("torpor: ")
    assert text.count("\n") == 1
    assert "/nowhere/rqlited" in text


async def test_demo_rejects_a_directory_that_an_earlier_demo_has_used(tmp_path: Path) -> None:
    (tmp_path / "node1" / "data").mkdir(parents=True)
    process = await demo(tmp_path)
    text = await printed(process)
    assert await process.wait() == 2
    assert text == f"torpor: {tmp_path} was used before; name a new directory\n"


def test_make_run_does_not_list_the_packages_that_it_installs() -> None:
    plan = ["make", "--dry-run", "--always-make", "run"]
    commands = subprocess.check_output(plan, cwd=REPOSITORY, text=True).splitlines()
    installs = [command for command in commands if "pip install" in command]
    assert installs
    assert all("--quiet" in command for command in installs)
