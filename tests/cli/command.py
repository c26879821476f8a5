"""The ``torpor`` command, run as an operator runs it."""

from __future__ import annotations

import json
import os
from typing import Any

import trio

from tests.fork_server import run_command
from tests.launcher import Node


async def torpor(node: Node, *arguments: str) -> tuple[int | None, str]:
    """Run the command on a node, in a process of its own. Returns its exit code, and its standard
    output followed by its standard error."""
    code, out, errors = await _run(node, *arguments)
    return code, out + errors


async def answer(node: Node, *arguments: str) -> Any:
    code, out, errors = await _run(node, "--json", *arguments)
    assert code == 0, out + errors
    return json.loads(out)


async def _run(node: Node, *arguments: str) -> tuple[int | None, str, str]:
    given = ["--data-dir", str(node.data), *arguments]
    return await trio.to_thread.run_sync(run_command, given, os.environ)
