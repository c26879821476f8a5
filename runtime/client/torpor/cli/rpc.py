"""The client of a node's control socket, for programs on the node's machine."""

from __future__ import annotations

import contextlib
import json
import os
import socket
import time
from collections.abc import Callable, Generator
from functools import partial
from pathlib import Path
from typing import Any, Final

from torpor.cli.operations import OPERATIONS

SOCKET: Final = "control.sock"


class Rejected(Exception):
    """The node has responded with an error, or has closed the connection without a response. The
    message is one line, and ``problem`` is the error's type, such as ``not-empty``."""

    def __init__(self, detail: str, problem: str) -> None:
        super().__init__(detail)
        self.problem = problem


class Unreachable(Exception):
    """No node responds on the control socket of a data directory. The message is one line, with the
    cause and what to do."""


def request(data_dir: Path, do: str, **arguments: object) -> Any:
    """Send a request to the node of ``data_dir``, and wait for the response.

    Args:
        data_dir: The node's ``node.data_dir``.
        do: The name of one of :data:`torpor.cli.operations.OPERATIONS`.
        arguments: Its arguments; None is left out. A listing is fetched page by page, up to
            ``limit`` rows.

    Returns:
        The result, decoded from JSON.

    Raises:
        Rejected: The node has responded with an error, or has ended before it responded.
        Unreachable: No node has responded. A command may have been run all the same.
    """
    return all_pages(partial(exchange, data_dir, do), arguments)


def all_pages(
    send: Callable[[dict[str, Any]], tuple[Any, str]], all_arguments: dict[str, Any]
) -> Any:
    """Send a request, follow its cursors, and return the results of all pages joined, up to the
    argument ``limit``. ``send`` takes the arguments and returns a result and the next cursor, which
    is empty after the last page. Arguments that are None are left out."""
    arguments = {name: value for name, value in all_arguments.items() if value is not None}
    result, cursor = send(arguments)
    limit = arguments.get("limit")
    while cursor and (limit is None or len(result) < int(limit)):
        remaining = {} if limit is None else {"limit": int(limit) - len(result)}
        more, cursor = send(arguments | remaining | {"cursor": cursor})
        result += more
    return result


def exchange(
    data_dir: Path, do: str, arguments: dict[str, object], *, timeout_s: float | None = None
) -> tuple[Any, str]:
    """Send one request, and return its result and the cursor of the next page. ``timeout_s``
    replaces the operation's own timeout. Raises what :func:`request` raises."""
    received = b""
    try:
        if not hasattr(os, "O_PATH"):  # Only Linux has this flag, and only Linux runs a node.
            raise FileNotFoundError
        with socket.socket(socket.AF_UNIX) as connection, short(data_dir) as directory:
            connection.settimeout(timeout_s or OPERATIONS[do].timeout_s)
            connection.connect(f"{directory}/{SOCKET}")
            connection.sendall(
                json.dumps({"do": do, "sent_at": time.monotonic(), **arguments}).encode() + b"\n"
            )
            while more := connection.recv(1 << 20):
                received += more
    except PermissionError:
        raise Unreachable(
            f"{data_dir / SOCKET} belongs to another user; run the command as that user, or as root"
        ) from None
    except FileNotFoundError, NotADirectoryError, ConnectionRefusedError:
        raise Unreachable(
            f"no node serves {data_dir}; start it, or name its data directory with "
            "--data-dir (or --config)"
        ) from None
    except OSError as error:
        raise Unreachable(f"the node of {data_dir} does not answer: {error}") from None
    answer = json.loads(received) if received else {"error": "the node ended before it answered"}
    if "error" in answer:
        raise Rejected(answer["error"], answer.get("problem", "rejected"))
    return answer["ok"], answer.get("cursor", "")


@contextlib.contextmanager
def short(directory: Path) -> Generator[str]:
    """Yield a short path for the directory, under ``/proc/self/fd``, which is valid within the
    block. A Unix socket's address has room for only 108 bytes, and the directory's real path may be
    longer."""
    fd = os.open(directory, os.O_PATH | os.O_DIRECTORY)
    try:
        yield f"/proc/self/fd/{fd}"
    finally:
        os.close(fd)
