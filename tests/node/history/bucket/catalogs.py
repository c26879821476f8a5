"""Entries for a catalog, and what a restore would find in a bucket that has them."""

from __future__ import annotations

from pathlib import Path

from protocol.wire.records import ApiKey, Attempt, Creation, Position, Preference, initial_record
from runtime.node.history.bucket import backup
from runtime.node.history.bucket.catalog import Database
from runtime.node.history.bucket.encryption import Secret
from runtime.node.history.bucket.prefix import Prefix

SECRET, CLUSTER = Secret(b"a" * 32), "c" * 32
ONE, TWO = "aa-1-x", "aa-2-x"
KEY = ApiKey("0000000a", b"k" * 32, "shop", "write", 0, "", "aa")


def database(
    name: str, attempt: int = 1, generation: int = 1, change: int = 0, key: str = ONE
) -> Database:
    start, preference = Position(generation, 1), Preference(change, "aa", change)
    creation = Creation(key, "shop", name, 3, (), Attempt(attempt, "peer"))
    record = initial_record(creation)
    return Database("shop", name, creation.attempt, 0, start, preference, (), record)


def survey(prefix: Prefix, place: Path) -> tuple[dict[str, str], list[str]]:
    found = backup.survey(Prefix(prefix.objects), place / "spool")
    return {
        database.name: str(origin.position) for database, origin in found.databases
    }, found.losses


def damage(directory: str, name: str) -> None:
    file = Path(directory, CLUSTER, name)
    data = file.read_bytes()
    file.write_bytes(data[:-1] + bytes([data[-1] ^ 1]))
