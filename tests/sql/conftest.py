"""One cluster of three real nodes for each module. Each test has a database of its own."""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.cluster_world import SharedCluster, shared_cluster
from tests.sql.database import Database


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory, rqlited_path: Path) -> Iterator[SharedCluster]:
    with shared_cluster(tmp_path_factory.mktemp("sql"), logging={"level": "info"}) as running:
        yield running


@pytest.fixture
def db(three: SharedCluster) -> Iterator[Database]:
    database = Database(three.nodes, f"d{secrets.token_hex(4)}")
    database.must("database/create")
    yield database
    database.post("database/drop")
    database.close()
