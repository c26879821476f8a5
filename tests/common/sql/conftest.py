"""Each test has a database of its own on the cluster `three`."""

from __future__ import annotations

import secrets
from collections.abc import Iterator

import pytest

from tests.common.sql.database import Database
from tests.launcher import Node


@pytest.fixture
def db(three: list[Node]) -> Iterator[Database]:
    database = Database(three, f"d{secrets.token_hex(4)}", three[0].key)
    database.must("database/create")
    yield database
    database.post("database/drop")
    database.close()
