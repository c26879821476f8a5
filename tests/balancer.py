"""Runs HAProxy or nginx with its shipped file, in which only addresses and names are replaced."""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Generator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Final, Protocol

import httpx

from tests.cli.spawned.leftovers import REPOSITORY
from tests.gateway.tls_world import Authority
from tests.ports import free_port
from tests.waits import listening, until

LOG: Final = "balancer.log"
"""The file with the balancer's warnings, which show each node that it has marked down."""
HOST: Final = "gateway.test"
"""The name that the gateways' certificate must have."""
_NGINX_MAIN: Final = """
daemon off;
master_process off;
pid nginx.pid;
error_log stderr warn;
events {}
http {
    access_log off;
    client_body_temp_path temporary;
    proxy_temp_path temporary;
    fastcgi_temp_path temporary;
    uwsgi_temp_path temporary;
    scgi_temp_path temporary;
    include nginx.conf;
}
"""
"""The file that includes the shipped one. It keeps nginx in one process and one directory."""


class Target(Protocol):
    """A node, or whatever else has the URL of a gateway."""

    gateway: str


def haproxy(
    directory: Path, nodes: Sequence[Target], authority: Authority
) -> AbstractContextManager[str]:
    """Balance three nodes with TLS, and yield the URL. The files go into ``directory``."""
    names = {f"verifyhost db{number}": f"verifyhost {HOST}" for number in (1, 2, 3)}
    command = ["haproxy", "-f", "haproxy.cfg", "-db"]
    return _balance(command, "haproxy.cfg", names, directory, nodes, authority)


def nginx(
    directory: Path, nodes: Sequence[Target], authority: Authority
) -> AbstractContextManager[str]:
    """Like :func:`haproxy`."""
    (directory / "main.conf").write_text(_NGINX_MAIN)
    command = ["nginx", "-p", str(directory), "-c", "main.conf", "-e", "stderr"]
    return _balance(command, "nginx.conf", {"db.example.org": HOST}, directory, nodes, authority)


@contextmanager
def _balance(
    command: Sequence[str],
    file: str,
    names: Mapping[str, str],
    directory: Path,
    nodes: Sequence[Target],
    authority: Authority,
) -> Generator[str]:
    name, *arguments = command
    program = shutil.which(name) or shutil.which(name, path=f"{sys.prefix}/bin:/usr/sbin")
    assert program is not None, f"{name} is not installed: run `make test-tools`"
    port = free_port()
    replacements = {"127.0.0.1:8080": f"127.0.0.1:{port}", **names}
    for number, node in enumerate(nodes, 1):
        replacements[f"10.0.0.{number}:9443"] = httpx.URL(node.gateway).netloc.decode()
    text = (REPOSITORY / "configs/install" / file).read_text()
    for shipped, ours in replacements.items():
        assert shipped in text, f"{file} no longer has {shipped!r}"
        text = text.replace(shipped, ours)
    (directory / file).write_text(text)
    (directory / "torpor-ca.pem").write_text(authority.certificate())
    with (
        (directory / LOG).open("wb") as log,
        subprocess.Popen(
            [program, *arguments], cwd=directory, stdin=subprocess.DEVNULL, stderr=log
        ) as process,
    ):
        try:
            until(lambda: listening(port))
            yield f"http://127.0.0.1:{port}"
        except Exception:
            print((directory / LOG).read_text())
            raise
        finally:
            process.kill()
