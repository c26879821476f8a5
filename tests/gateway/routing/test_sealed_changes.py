"""A sealed replica answers a read only if nothing has changed until that read has ended (P34)."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from attrs import evolve

from runtime.common.channel.worker_config import WorkerConfig
from runtime.common.requests.calls import Call, Caller
from runtime.common.requests.problems import ApiError, Retry
from runtime.common.sql.messages import Failure, Outcome, Reply
from runtime.gateway.database.gates import Gates
from runtime.gateway.pool.sandboxes import Source
from runtime.gateway.routing.routes import Routes
from runtime.gateway.routing.sealed import SealedReader
from tests.gateway.sealed_world import sealed_copy

ROWS = Reply("done", [Outcome()])
LEASE_S = 10


class Worker:
    """A worker whose node confirms every check of its sealed replica."""

    def __init__(self, directory: Path) -> None:
        self.replica = sealed_copy(directory)
        self.path = Path(self.replica.path)
        self.now = 0.0

    async def read(self, sandbox: Callable[[Worker], Reply | None], token_for: str = "") -> object:
        """Read the replica, with ``sandbox`` in the place of the query. ``token_for`` is the
        incarnation to which the caller is limited."""

        async def run(_source: Source, _max_size: int) -> Reply:
            return sandbox(self) or ROWS

        gates = Gates(1, LEASE_S, lambda _frame: None, lambda: self.now)
        config = WorkerConfig(worker=1, keys={})
        self.reader = SealedReader(config, gates, Routes(gates.clock), lambda _frame: None)
        deadline = asyncio.get_running_loop().time() + 1e6
        call = Call(Caller("one", incarnation=token_for), "", "query", b"", 1e6, deadline)
        reading = asyncio.create_task(self.reader.read(call, "users", run, wake_later=False))
        while not reading.done():
            await asyncio.sleep(0)
            self.reader.learn(self.replica)
        return reading.result()

    def do_nothing(self) -> None:
        pass

    def overwrite_file(self) -> None:
        self.path.write_bytes(b"other rows")

    def replace_file(self) -> None:
        shutil.copy2(self.path, self.path.with_name("copy")).replace(self.path)

    def delete_file(self) -> None:
        self.path.unlink()

    def write_wal(self) -> None:
        Path(f"{self.path}-wal").write_bytes(b"frames")

    def outlast_lease(self) -> None:
        self.now += LEASE_S

    def close_replica(self) -> None:
        self.reader.learn(evolve(self.replica, open=False))

    def fail_to_open_file(self) -> None:
        raise Retry(ApiError("unavailable", "the file cannot be opened"))

    def crash(self) -> None:
        raise ApiError("limit-exceeded", "the sandbox has crashed")

    def find_damage(self) -> Reply:
        return Reply("damaged", [Outcome(error=Failure("storage-failed", "a wrong checksum"))])


@pytest.mark.parametrize(
    "during_read",
    [
        Worker.overwrite_file,
        Worker.replace_file,
        Worker.delete_file,
        Worker.write_wal,
        Worker.outlast_lease,
        Worker.close_replica,
        Worker.fail_to_open_file,
        Worker.crash,
        Worker.find_damage,
    ],
)
def test_P34_disturbed_sealed_read_is_discarded(
    tmp_path: Path, during_read: Callable[[Worker], Reply | None]
) -> None:
    """The rows may be torn or outdated. Without a reply, the query wakes the database."""
    worker = Worker(tmp_path)
    assert asyncio.run(worker.read(Worker.do_nothing)) is ROWS
    assert asyncio.run(worker.read(during_read)) is None


def test_token_of_a_dropped_database_cannot_read_its_sealed_successor(tmp_path: Path) -> None:
    worker = Worker(tmp_path)
    assert asyncio.run(worker.read(Worker.do_nothing, worker.replica.incarnation)) is ROWS
    assert asyncio.run(worker.read(Worker.do_nothing, "dropped")) is None
