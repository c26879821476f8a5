"""Runs HAProxy with the shipped file, in which only addresses and names are replaced."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final, Protocol

import httpx

from tests.cli.spawned.leftovers import REPOSITORY
from tests.gateway.tls_world import Authority
from tests.ports import free_port
from tests.waits import listening, until

LOG: Final = "haproxy.log"
"""The file with HAProxy's warnings, which show each node that it has marked down."""
HOST: Final = "gateway.test"
"""The name that the gateways' certificate must have."""


class Target(Protocol):
    """A node, or whatever else has the URL of a gateway."""

    gateway: str


@contextmanager
def haproxy(directory: Path, nodes: Sequence[Target], authority: Authority) -> Generator[str]:
    """Balance three nodes with TLS, and yield the URL. The files go into ``directory``."""
    program = shutil.which("haproxy") or shutil.which("haproxy", path="/usr/sbin")
    assert program is not None, "haproxy is not installed: run `make test-tools`"
    port = free_port()
    replacements = {"bind 127.0.0.1:8080": f"bind 127.0.0.1:{port}"}
    for number, node in enumerate(nodes, 1):
        address = httpx.URL(node.gateway).netloc.decode()
        replacements[f"10.0.0.{number}:9443"] = f"{address}"
        replacements[f"verifyhost db{number}"] = f"verifyhost {HOST}"
    text = (REPOSITORY / "configs/install/haproxy.cfg").read_text()
    for shipped, ours in replacements.items():
        assert shipped in text, f"haproxy.cfg no longer has {shipped!r}"
        text = text.replace(shipped, ours)
    (directory / "haproxy.cfg").write_text(text)
    (directory / "torpor-ca.pem").write_text(authority.certificate())
    command = [program, "-f", "haproxy.cfg", "-db"]
    with (
        (directory / LOG).open("wb") as log,
        subprocess.Popen(command, cwd=directory, stdin=subprocess.DEVNULL, stderr=log) as process,
    ):
        try:
            until(lambda: listening(port))
            yield f"http://127.0.0.1:{port}"
        except Exception:
            print((directory / LOG).read_text())
            raise
        finally:
            process.kill()
