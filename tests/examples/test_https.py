"""The examples for Django and FastAPI, with the variables of ``specs/guide/three-machines.md``."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from tests.docs.blocks import ROOT, blocks
from tests.examples.project import Project, python_project
from tests.gateway.tls_world import Authority
from tests.launcher import blocking_cluster
from tests.ports import free_port

pytestmark = [pytest.mark.real, pytest.mark.long]

SETS_UP, *_ = (block for block in blocks("example") if block.page == "specs/guide/django.md")
PUSHES, SERVES, USES, *_ = (
    block for block in blocks("example") if block.page == "specs/guide/fastapi.md"
)


@pytest.fixture
def here(tmp_path: Path) -> Iterator[Project]:
    authority = Authority()
    certificate, key = authority.pair(host="localhost").write(tmp_path)
    (tmp_path / "ca.pem").write_text(authority.certificate())
    for example in ("saas", "tasks"):
        shutil.copytree(ROOT / "specs/examples" / example, tmp_path / example)
    gateway = {"listen": "0.0.0.0:0", "tls_certificate": str(certificate), "tls_key": str(key)}
    with blocking_cluster(tmp_path, 1, gateway=gateway) as (node,):
        url = f"https://localhost:{httpx.URL(node.gateway).port}"
        yield python_project(tmp_path, node, TORPOR_URL=url, TORPOR_CA=str(tmp_path / "ca.pem"))


def test_django_example_migrates_over_https(here: Project) -> None:
    here.follow(SETS_UP)
    assert "notes_note" in here.run(f"torpor sql {here.app}/main-template -c .tables")


def test_fastapi_example_serves_and_runs_alembic_over_https(here: Project) -> None:
    port = str(free_port())
    here.follow(PUSHES)
    with here.start(SERVES.text.replace("3000", port)) as server:
        assert any("Uvicorn running" in line for line in server.stderr)
        here.follow(USES, port=port)
    assert "Hello" in here.run(f"torpor sql {here.app}/t-acme -c 'SELECT title FROM tasks'")
    assert "head" in here.run("cd tasks && alembic -x tenant=t-acme current")
