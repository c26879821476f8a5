"""A copy of ``specs/examples`` with its packages installed, as a reader of the guide would have it."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from attrs import frozen

from tests.docs.blocks import ROOT, Block
from tests.launcher import Node

TOOLS: Final = Path(sys.prefix) / "examples"
"""The folder in which ``configs/tools/example-tools.sh`` installs the examples' packages."""
GO: Final = {"GOTOOLCHAIN": "local", "GOFLAGS": "-mod=readonly -buildvcs=false"}


@frozen
class Project:
    directory: Path
    app: str
    environment: dict[str, str]

    def run(self, script: str, **variables: str) -> str:
        """Run a shell script, which has to succeed. Returns its standard output."""
        with self.start(f"set -eo pipefail\n{script}", **variables) as process:
            output, errors = process.communicate("")
        assert process.returncode == 0, f"{script}\n{output[-4000:]}\n{errors[-4000:]}"
        return output

    def follow(self, block: Block, *, port: str = "3000") -> str:
        """Run a shell block of the guide."""
        return self.run(block.text.replace("myapp", self.app).replace(":3000", f":{port}"))

    @contextmanager
    def start(self, script: str, **variables: str) -> Generator[subprocess.Popen[str]]:
        """Start a shell script with pipes. Bash replaces itself by a single command, which is then
        killed at the end of the ``with`` block."""
        with subprocess.Popen(
            ["bash", "-c", script],
            cwd=self.directory,
            env=self.environment | variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        ) as process:
            try:
                yield process
            finally:
                process.kill()


def python_project(directory: Path, node: Node, **variables: str) -> Project:
    """Return a project whose programs run in the tests' own Python, with the gateway and the admin
    key of ``node``. ``variables`` are added to their environment, or replace those."""
    environment = {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "TORPOR_URL": node.gateway,
        "TORPOR_KEY": node.key,
        "TORPOR_APP": node.app,
    }
    return Project(directory, node.app, os.environ | environment | variables)


def project(directory: Path, node: Node) -> Project:
    """Set up an example project, whose programs use the gateway and the admin key of ``node``."""
    lock = ROOT / "specs/examples/package-lock.json"
    installed = TOOLS / "installed.json"
    assert installed.exists(), "run `make test-tools`"
    assert installed.read_bytes() == lock.read_bytes(), "run `make test-tools` again"
    local = shutil.ignore_patterns("node_modules", "generated")
    shutil.copytree(lock.parent, directory, ignore=local, dirs_exist_ok=True)
    for script in Path(__file__).parent.glob("*.mjs"):
        shutil.copy(script, directory)
    (directory / "node_modules").symlink_to(TOOLS / "node_modules")
    environment = {
        "PATH": f"{TOOLS}/bin:{sys.prefix}/bin:{os.environ['PATH']}",
        "TORPOR_URL": node.gateway,
        "TORPOR_KEY": node.key,
        **GO,
        # Or Prisma would download the engine of Prisma Migrate, and both would check for updates.
        "PRISMA_SCHEMA_ENGINE_BINARY": "/bin/true",
        "CHECKPOINT_DISABLE": "1",
        "npm_config_update_notifier": "false",
    }
    return Project(directory, node.app, os.environ | environment)
