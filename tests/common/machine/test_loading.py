"""Processes import only the modules that they use, because every import slows their start."""

from __future__ import annotations

import json
import subprocess
import sys
from typing import Any

import click
import pytest

from runtime.common.settings.load import load
from tests.cli.spawned.leftovers import REPOSITORY
from torpor.cli.main import main
from torpor.cli.resolver import DATA_DIR

LEAN = """
import gc
from runtime.common.machine.loading import lean
with lean():
    import {module}
said = [gc.isenabled(), gc.get_freeze_count()]
"""
TELL = """
import json, sys
print(json.dumps([[name for name, module in sys.modules.items() if module is not None], said]))
"""


def loaded(program: str) -> tuple[set[str], Any]:
    """Run the program, and return the modules that it has loaded and the value of its ``said``."""
    command = [sys.executable, "-c", program + TELL]
    done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=True)
    modules, said = json.loads(done.stdout)
    return set(modules), said


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "unused"),
    [
        ("runtime.node.command", {"rich", "pygments", "click", "jwt", "httpx", "libp2p"}),
        ("runtime.gateway.main", {"rich", "pygments", "jwt", "cryptography", "structlog"}),
        ("runtime.gateway.main", {"protocol.inputs", "protocol.effects", "protocol.wire.messages"}),
    ],
)
def test_serving_processes_import_no_unused_modules(module: str, unused: set[str]) -> None:
    modules, (collects, frozen) = loaded(LEAN.format(module=module))
    assert module in modules
    assert unused & modules == set()
    assert collects, "it looks for garbage again"
    assert frozen > 10_000, "but not among the code"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "unused"),
    [
        ("--help", {"rich", "yaml", "httpx", "protocol"}),
        ("status --help", {"yaml", "httpx", "protocol"}),
        ("sql --help", {"yaml", "prompt_toolkit", "runtime", "torpor.awaiting", "torpor.managed"}),
    ],
)
def test_cli_imports_only_the_requested_command(command: str, unused: set[str]) -> None:
    modules, code = loaded(
        "import contextlib, io\n"
        "from torpor.cli.main import main\n"
        "with contextlib.redirect_stdout(io.StringIO()):\n"
        f"    said = main({command.split()}, standalone_mode=False)\n"
    )
    assert code == 0
    assert (unused | {"trio", "asyncio", "libp2p", "cryptography"}) & modules == set()


def test_lazy_cli_has_the_correct_command_names_and_default_data_directory() -> None:
    context = click.Context(main)
    names = main.list_commands(context)
    assert [main.get_command(context, name).name for name in names] == names
    assert load(None).node.data_dir.absolute() == DATA_DIR.absolute()
