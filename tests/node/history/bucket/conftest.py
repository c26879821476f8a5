from __future__ import annotations

import secrets
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.node.history.bucket.cloud import Cloud
from tests.node.history.bucket.seaweed import Seaweed, seaweed

S3 = [pytest.mark.tools]
"""The marks of a test that uses the server."""


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Seaweed]:
    with seaweed(tmp_path_factory.mktemp("s3")) as running:
        yield running


@pytest.fixture
def cloud(server: Seaweed) -> Cloud:
    server.cloud.misbehave()
    return server.cloud


@pytest.fixture
def s3(server: Seaweed, cloud: Cloud, monkeypatch: pytest.MonkeyPatch) -> str:
    """The URL of an empty prefix behind ``cloud``, whose credentials are in the environment."""
    for name, value in server.environment.items():
        monkeypatch.setenv(name, value)
    return f"{server.url}/{secrets.token_hex(4)}"


@pytest.fixture
def directory(tmp_path: Path) -> str:
    """The URL of an empty directory."""
    (tmp_path / "bucket").mkdir()
    return str(tmp_path / "bucket")


@pytest.fixture(params=["directory", pytest.param("s3", marks=S3)])
def url(request: pytest.FixtureRequest) -> str:
    return request.getfixturevalue(request.param)
