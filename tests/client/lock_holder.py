"""A program that takes a write lock and is busy: ``python lock_holder.py ADDRESS STORY``.

It prints a line once it has the lock, and commits when the test closes its input."""

from __future__ import annotations

import asyncio
import gc
import os
import signal
import sys
import threading
import time
from collections.abc import Callable

from torpor import AsyncClient, dbapi
from torpor.dsn import parse_dsn

WRITE = "UPDATE t SET log = log || 'holder '"


def compute() -> None:
    """Run pure Python until the input ends."""
    reader = threading.Thread(target=sys.stdin.read)
    reader.start()
    print(flush=True)
    while reader.is_alive():
        sum(n * n for n in range(10_000))


def holding(address: str) -> dbapi.Connection:
    connection = dbapi.connect(address)
    connection.execute(WRITE)
    return connection


def computes(address: str) -> None:
    with holding(address):
        compute()


def waits(address: str) -> None:
    with holding(address):
        print(flush=True)
        sys.stdin.read()


def blocks_its_event_loop(address: str) -> None:
    async def story() -> None:
        dsn = parse_dsn(address)
        client = AsyncClient(dsn.app, dsn.peers, dsn.key)
        async with client, client.database(dsn.database).begin() as transaction:
            await transaction.execute(WRITE)
            print(flush=True)
            sys.stdin.read()

    asyncio.run(story())


def is_a_child_with_signals(address: str) -> None:
    holding(address).rollback()  # The parent's thread runs during the fork.
    if child := os.fork():
        sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    signal.signal(signal.SIGALRM, lambda *_: time.sleep(0.01))
    signal.setitimer(signal.ITIMER_REAL, 0.02, 0.02)
    waits(address)
    signal.setitimer(signal.ITIMER_REAL, 0)


def dies_before_its_child(address: str) -> None:
    connection = holding(address)
    if os.fork():
        os._exit(0)
    connection.rollback()
    print(flush=True)
    sys.stdin.read()


def drops_its_connection(address: str) -> None:
    holding(address)
    gc.collect()
    print(flush=True)
    sys.stdin.read()


STORIES: dict[str, Callable[[str], None]] = {
    story.__name__: story
    for story in (
        computes,
        waits,
        blocks_its_event_loop,
        is_a_child_with_signals,
        dies_before_its_child,
        drops_its_connection,
    )
}

if __name__ == "__main__":
    STORIES[sys.argv[2]](sys.argv[1])
