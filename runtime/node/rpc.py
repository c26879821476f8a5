"""The client of the control socket (:mod:`runtime.node.control`), for programs on this machine.

It imports nothing of the node, so that the ``torpor`` command starts quickly."""

from __future__ import annotations

import contextlib
import json
import os
import socket
import time
from collections.abc import Generator
from pathlib import Path
from typing import Any, Final

SOCKET: Final = "control.sock"
TIMEOUT_S: Final = 30.0
"""Seconds for a request to arrive and to be answered."""


class Rejected(Exception):
    """The request cannot be done. The text is one line that names the cause."""


class Unreachable(Exception):
    """No node answers at that data directory. The text is one line: the cause and what to do."""


def request(data_dir: Path, do: str, **arguments: str | None) -> Any:
    """Send a request to the node of ``data_dir``, and wait for the response.

    Args:
        data_dir: The node's ``node.data_dir``.
        do: The command, such as ``status``; :class:`runtime.node.control.Control` lists them.
        arguments: Its arguments. A listing is fetched page by page, up to ``limit`` rows.

    Returns:
        The result, decoded from JSON.

    Raises:
        Rejected: The node has rejected the request.
        Unreachable: No node has responded. A command may have been run all the same.
    """
    answer = _exchange(data_dir, do, arguments)
    result, limit = answer["ok"], arguments.get("limit")
    while answer.get("cursor") and (limit is None or len(result) < int(limit)):
        left = None if limit is None else str(int(limit) - len(result))
        answer = _exchange(data_dir, do, arguments | {"cursor": answer["cursor"], "limit": left})
        result += answer["ok"]
    return result


def _exchange(data_dir: Path, do: str, arguments: dict[str, str | None]) -> Any:
    received = b""
    try:
        with socket.socket(socket.AF_UNIX) as connection, short(data_dir) as directory:
            connection.settimeout(timeout_of(do))
            connection.connect(f"{directory}/{SOCKET}")
            connection.sendall(
                json.dumps({"do": do, "sent_at": time.monotonic(), **arguments}).encode() + b"\n"
            )
            while more := connection.recv(1 << 20):
                received += more
    except PermissionError:
        raise Unreachable(
            f"{data_dir / SOCKET} belongs to another user; be that user, or root"
        ) from None
    except (FileNotFoundError, NotADirectoryError, ConnectionRefusedError):
        raise Unreachable(
            f"no node serves {data_dir}; start it, or name its data directory with "
            "--data-dir (or --config)"
        ) from None
    except OSError as error:
        raise Unreachable(f"the node of {data_dir} does not answer: {error}") from None
    answer = json.loads(received) if received else {"error": "the node ended before it answered"}
    if "error" in answer:
        raise Rejected(answer["error"])
    return answer


@contextlib.contextmanager
def short(directory: Path) -> Generator[str]:
    """A short name for the directory. A Unix socket's address has room for 108 bytes only, and the
    directory's own name may be longer."""
    fd = os.open(directory, os.O_PATH | os.O_DIRECTORY)
    try:
        yield f"/proc/self/fd/{fd}"
    finally:
        os.close(fd)


def timeout_of(do: str) -> float:
    """Seconds for one command. A forced retirement compares the logs of all the node's replicas."""
    return 20 * TIMEOUT_S if do == "retire" else TIMEOUT_S
