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
    given = ["--data-dir", str(node.data), *arguments]
    code, out, errors = await trio.to_thread.run_sync(run_command, given, os.environ)
    return code, out + errors


async def answer(node: Node, *arguments: str) -> Any:
    code, text = await torpor(node, "--json", *arguments)
    assert code == 0, text
    return json.loads(text)
