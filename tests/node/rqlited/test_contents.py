"""Replicas that have applied the same batches have the same digest, and others do not (P34)."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from runtime.common.machine.directories import Directories, ReplicaFiles
from runtime.node.rqlited import contents
from tests.common.pages.replica import Replica, replica_with_sandbox, request

Pair = tuple[Replica, Replica]


@pytest.fixture(params=["small", "large"])
def pair(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Pair]:
    if request.param == "large":
        monkeypatch.setattr(contents, "COMPARED_PAGES", 0)
    yield from equal_replicas(tmp_path)


def equal_replicas(data: Path) -> Iterator[Pair]:
    first, second = (Directories(data).replica("app_users", name) for name in ("a", "b"))
    first.rqlite.mkdir(parents=True)
    second.rqlite.mkdir(parents=True)
    with (
        replica_with_sandbox(first.database) as (leader, sandbox),
        closing(Replica(second.database)) as follower,
    ):
        reply = sandbox.write(request("CREATE TABLE t AS SELECT 1 AS n"))
        for statements in sandbox.batches(reply, follower.writer_state):
            assert follower.apply(statements)
        yield leader, follower


def digest(replica: Replica) -> bytes:
    return contents.digest(ReplicaFiles.around(replica.paths[0]))


def test_P34_checkpoint_does_not_change_the_digest(pair: Pair) -> None:
    leader, follower = pair
    follower.checkpoint()
    assert digest(leader) == digest(follower)


@pytest.mark.parametrize(
    "change",
    [
        "UPDATE state SET head = head + 1",
        "UPDATE state SET foreign_keys = 0",
        "INSERT INTO keys VALUES ('key', 1, 'digest', x'00')",
        "INSERT INTO migrations VALUES ('name', 'checksum', 1, 'digest', 'today', 'torpor')",
    ],
)
def test_P34_difference_in_a_table_without_checksums_changes_the_digest(
    pair: Pair, change: str
) -> None:
    leader, follower = pair
    follower.db.execute(change)
    assert digest(leader) != digest(follower) == digest(follower)


def test_P34_digest_covers_the_last_of_many_keys(pair: Pair) -> None:
    leader, follower = pair
    keys = [(f"key {number:03}",) for number in range(300)]
    for replica in pair:
        with replica.db:
            replica.db.executemany("INSERT INTO keys VALUES (?, 1, 'digest', x'00')", keys)
    assert digest(leader) == digest(follower)
    follower.db.execute("UPDATE keys SET outcome = x'01' WHERE key = 'key 299'")
    assert digest(leader) != digest(follower)


def test_P38_replicas_with_the_same_damage_cannot_outvote_an_intact_one(pair: Pair) -> None:
    for replica in pair:
        replica.db.execute("UPDATE state SET head = NULL")
    assert len({digest(replica) for replica in pair}) == 2
