"""A gateway that the tests of one module share. Each test gets its own rqlited."""

from __future__ import annotations

import math
import threading
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import Future
from pathlib import Path

import pytest
import trio
from attrs import frozen

from protocol.workers import Forget
from tests.gateway.gateway_world import World, gateway, rqliteds


@frozen
class Shared:
    """A gateway whose host runs in another thread."""

    world: World
    token: trio.lowlevel.TrioToken

    async def serve(self, urls: dict[tuple[str, str], str]) -> None:
        """Replace its databases."""

        async def replace() -> None:
            engine = self.world.engine
            for app, name in engine.urls:
                self.world.host.send(None, Forget(f"{app}-{name}"))
            engine.urls = urls
            engine.frames.clear()
            for app, name in urls:
                await engine.acknowledged(engine.gate(app, name, is_open=True))

        await trio.to_thread.run_sync(lambda: trio.from_thread.run(replace, trio_token=self.token))


@pytest.fixture(scope="module")
def shared_gateway() -> Iterator[Shared]:
    started: Future[Shared] = Future()
    stop = trio.Event()

    async def run() -> None:
        try:
            async with gateway(within=math.inf) as world:
                started.set_result(Shared(world, trio.lowlevel.current_trio_token()))
                await stop.wait()
        except BaseException as error:
            if not started.done():
                started.set_exception(error)
            raise

    thread = threading.Thread(target=trio.run, args=(run,))
    thread.start()
    shared = started.result()
    yield shared
    shared.token.run_sync_soon(stop.set)
    thread.join()


@pytest.fixture
async def empty(shared_gateway: Shared, tmp_path: Path) -> AsyncIterator[World]:
    """An empty database ``users``, for tests that only send requests: the host and the keeper
    belong to another thread."""
    with rqliteds(tmp_path, "one") as running:
        await running["one"].ready()
        await shared_gateway.serve({("one", "users"): running["one"].url})
        yield shared_gateway.world
