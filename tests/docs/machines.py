"""The three machines of the guide, each with a directory and a loopback address, on which
the commands of the pages run as somebody would paste them."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Final

import trio
from attrs import define, field

from runtime.cli.spawned.node import SpawnedNode
from tests.docs.blocks import ROOT, Block
from tests.launcher import POLL_INTERVAL
from tests.ports import free_port

START_WITHIN: Final = 60.0
COMMANDS: Final = """
torpor() { .venv/bin/torpor "$@"; }
"""
"""Commands that do something else here than on real machines."""
CERTIFICATE: Final = """
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=torpor \\
    -addext subjectAltName=IP:127.0.0.1 -keyout privkey.pem -out fullchain.pem
"""
"""Makes the certificate that the reader is expected to bring. All machines share it."""
PYTHON: Final = f"""#!/bin/sh
exec {sys.executable} "$@"
"""
SETTINGS: Final = (
    "--set gateway.listen=127.0.0.1:0 --set discovery.health_check_interval=1s "
    "--set database.hibernation_timeout=5s"
)
"""The settings that differ from the pages. Here the machines cannot each have port 9443, and tests
should not wait long for heartbeats. The pages create dozens of databases, and use each only
briefly. If they stayed awake for a minute, their idle Raft groups would take half of the CPU
time."""
RUN: Final = """
import ast, asyncio, os, sys
code = compile(sys.argv[1], "page", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
if (rest := eval(code, {"key": os.environ["TORPOR_KEY"]})) is not None:
    asyncio.run(rest)
"""
"""Runs an example in Python, which may await outside a function, as at the prompt of asyncio."""
TORPOR: Final = f"""#!/bin/sh
case "$1" in
  init | join | start) set -- "$@" $SETTINGS
esac
exec {sys.executable} -m torpor "$@"
"""


@define(eq=False)
class Machines:
    """``values``: what stands in the pages, and what it is here."""

    directory: Path
    values: dict[str, str]
    environment: dict[str, str]
    stack: AsyncExitStack
    nodes: list[SpawnedNode] = field(factory=list[SpawnedNode])

    def here(self, text: str) -> str:
        """The text with the values of this run."""
        shown = "|".join(map(re.escape, sorted(self.values, key=len, reverse=True)))
        return re.sub(shown, lambda found: self.values[found[0]], text)

    def place(self, number: int) -> Path:
        """Return the folder in which Torpor is installed on a machine."""
        return self.directory / f"127.0.0.{number}" / "torpor"

    async def add(self, block: Block, *settings: str) -> None:
        """The next machine, on which the commands of this block are typed. The last one is a node,
        which stays. ``settings``: what a page adds to its file later, as ``--set`` takes it."""
        number = len(self.nodes) + 1
        place = self.place(number)
        programs = place / ".venv" / "bin"
        programs.mkdir(parents=True)
        for name, text in (("python", PYTHON), ("torpor", TORPOR)):
            (programs / name).write_text(text)
            (programs / name).chmod(0o755)
        for name in ("fullchain.pem", "privkey.pem"):
            shutil.copy(self.directory / name, place)
        text = block.text if number < 3 else block.text.replace("10.0.0.2", f"10.0.0.{number}")
        raft_port = f" --set node.raft_port={free_port(f'127.0.0.{number}')}"
        with (place / "printed").open("wb") as printed:
            process = await trio.lowlevel.open_process(
                ["bash", "-ec", COMMANDS + self.here(text)],
                cwd=place,
                env=self.environment
                | {"SETTINGS": self.here(" --set ".join([SETTINGS, *settings])) + raft_port},
                stdin=subprocess.DEVNULL,
                stdout=printed,
                stderr=printed,
            )
        node = SpawnedNode(process, "", place / "data")
        self.stack.push_async_callback(end, node)
        self.nodes.append(node)
        said = await _printed(place / "printed", "other nodes reach this one by")
        node.gateway = node.status()["gateway"]
        if number == 1:
            self.values["torpor_join_…"] = re.findall(r"--token (\w+)", said)[0]

    async def run(self, text: str, *, python: bool = False, **environment: str) -> str:
        """Run the text on the first machine, answer each question with yes, and return the
        output."""
        typed = self.here(text)
        program = (
            [sys.executable, "-c", RUN, typed] if python else ["bash", "-ec", COMMANDS + typed]
        )
        done = await trio.run_process(
            program,
            cwd=self.place(1),
            env=self.environment | environment,
            stdin=b"" if python or "retire" not in text else b"y\n",
            capture_stdout=True,
            capture_stderr=True,
            check=False,
        )
        assert done.returncode == 0, (text, done.stdout.decode(), done.stderr.decode())
        return done.stdout.decode()


@asynccontextmanager
async def machines(directory: Path) -> AsyncGenerator[Machines]:
    """Yield a set of machines that is still empty."""
    ports = {name: str(free_port()) for name in ("4001", "8443", "9345", "4002", "8081")}
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    await trio.run_process(["bash", "-ec", CERTIFICATE], cwd=directory, capture_stderr=True)
    for name in ("SSL_CERT_FILE", "CURL_CA_BUNDLE"):
        environment[name] = str(directory / "fullchain.pem")
    environment["XDG_CONFIG_HOME"] = str(directory)
    for name in ("TORPOR_URL", "TORPOR_KEY", "TORPOR_DATA_DIR", "TORPOR_PROFILE"):
        environment.pop(name, None)
    async with AsyncExitStack() as stack:
        yield Machines(directory, {"10.0.0.": "127.0.0."} | ports, environment, stack)


async def _printed(file: Path, until: str) -> str:
    """Wait until a machine has printed this text, and return all its output."""
    said = ""
    with trio.move_on_after(START_WITHIN):
        while until not in said or not said.endswith("\n"):
            await trio.sleep(POLL_INTERVAL)
            said = await trio.Path(file).read_text("utf-8")
        return said
    raise AssertionError(f"the node does not serve:\n{said}")


async def end(node: SpawnedNode) -> None:
    """Stop the node below the shell, then the shell."""
    with trio.CancelScope(shield=True):
        if pid := node.status().get("pid"):
            os.kill(pid, signal.SIGTERM)
        with trio.move_on_after(10):
            await node.process.wait()
        node.process.kill()
        await node.process.wait()
