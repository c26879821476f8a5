"""The ``torpor`` command, run as an operator runs it."""

from __future__ import annotations

import json
import os
import tempfile
from typing import Any

from tests.fork_server import COMMAND, fork
from tests.launcher import Node


async def torpor(node: Node, *arguments: str) -> tuple[int, str]:
    """Run the command on a node, in a process of its own. Returns its exit code, and its standard
    output followed by its standard error."""
    with tempfile.TemporaryFile() as errors:
        given = ["--data-dir", str(node.data), *arguments]
        process = await fork(given, os.environ, errors.fileno(), COMMAND)
        try:
            async with process.stdout:
                output = b"".join([chunk async for chunk in process.stdout])
            code = await process.wait()
        finally:
            process.kill()
        errors.seek(0)
        return code, (output + errors.read()).decode()


async def answer(node: Node, *arguments: str) -> Any:
    code, text = await torpor(node, "--json", *arguments)
    assert code == 0, text
    return json.loads(text)
