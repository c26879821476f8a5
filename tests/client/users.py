"""A database of users, by the client library."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from tests.gateway.gateway_world import World, gateway, rqliteds


@asynccontextmanager
async def users(directory: Path, workers: int = 1, **config: Any) -> AsyncIterator[World]:
    """A gateway of two applications, each with a database ``users``."""
    with rqliteds(directory, "one", "two") as running:
        for rqlited in running.values():
            await rqlited.ready()
        urls = {(app, "users"): rqlited.url for app, rqlited in running.items()}
        async with gateway(urls, workers=workers, **config) as world:
            yield world
