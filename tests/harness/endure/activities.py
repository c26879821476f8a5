"""What the clients of a database do during a round: an application's day in half a minute. The
activities aim at rqlited's snapshots, where rows were lost before. Each stops soon after the round
is over, but waits for the outcome of its last write."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from tests.harness.endure.database import Database
from tests.harness.endure.ledger import SLOTS

LONGEST = 4_000_000_000
"""Iterations of a report: beyond every timeout."""
SHORT = 300_000
"""Iterations that take a fraction of a second."""
REPORTS = 3
"""At one time: each would take a CPU."""
SNAPSHOT_ENTRIES = 8_192
"""Entries of its log after which rqlited takes a snapshot."""


class Round:
    """``over`` is set when clients shall come to an end. ``long_reads``: whether reports take as
    long as they like, or a moment."""

    def __init__(self, *, long_reads: bool) -> None:
        self.over = trio.Event()
        self.long_reads = long_reads
        self.reports = trio.CapacityLimiter(REPORTS)

    @property
    def lasts(self) -> bool:
        return not self.over.is_set()

    async def pause(self, seconds: float) -> None:
        with trio.move_on_after(seconds):
            await self.over.wait()


Activity = Callable[[Database, Round], Awaitable[None]]


async def trickle(database: Database, current: Round) -> None:
    """A few clients insert, update and transfer, and sometimes read a row back."""
    chance = database.chance

    async def one(writes: int) -> None:
        for _ in range(writes):
            if not current.lasts:
                return
            write = chance.choices([database.insert, database.note, database.move], [3, 2, 2])[0]
            good = await write()
            if chance.random() < 0.1:
                await database.read_back(
                    chance.choice([{}, {"consistency": "none"}, {"consistency": "strong"}])
                )
            await current.pause(chance.uniform(0, 0.05) if good else 0.5)

    async with trio.open_nursery() as nursery:
        for _ in range(chance.randint(1, 4)):
            nursery.start_soon(one, chance.randint(10, 100))


async def load(database: Database, current: Round) -> None:
    """A nightly load: more than the 4 MB of WAL after which rqlited takes a snapshot, in a
    moment."""
    chance = database.chance
    size = chance.randint(250_000, 400_000)

    async def one(slots: range) -> None:
        for slot in slots:
            if current.lasts:
                await database.overwrite(slot, size)

    async with trio.open_nursery() as nursery:
        for first in range(1, 4):
            nursery.start_soon(one, range(first, SLOTS + 1, 3))
    database.journal.counts["loads"] += 1


async def report(database: Database, current: Round) -> None:
    """Reads of every length on some members, and nothing else meanwhile. Whoever has seen the
    figures enters something at once: rqlited may have failed to take a snapshot under the read, and
    tries again seconds later."""
    chance = database.chance

    async def one() -> None:
        async with current.reports:
            if current.lasts:
                iterations = LONGEST if chance.random() < 0.7 else int(10 ** chance.uniform(4, 8))
                iterations = iterations if current.long_reads else min(iterations, SHORT)
                await database.report(
                    iterations,
                    chance.choice(["none", "none", "weak"]),
                    chance.choice(database.machines),
                )
        await database.insert()

    async with trio.open_nursery() as nursery:
        for _ in range(chance.randint(1, 2)):
            nursery.start_soon(one)


async def load_and_report(database: Database, current: Round) -> None:
    """What follows a load in most applications: somebody wants to see the figures."""
    await load(database, current)
    await report(database, current)
    await trickle(database, current)


async def rush(database: Database, current: Round) -> None:
    """Small writes one after the other, until the log has more entries than rqlited keeps without a
    snapshot."""
    slot = database.chance.randint(1, SLOTS)
    for done in range(SNAPSHOT_ENTRIES + 100):
        if not current.lasts or not await database.overwrite(slot, 1):
            return
        if done == SNAPSHOT_ENTRIES:
            database.journal.counts["rushes of 8192 entries"] += 1


async def pause(database: Database, current: Round) -> None:
    """Nobody comes; often for so long that the database falls asleep. Then somebody takes an old
    answer, or not."""
    chance = database.chance
    await current.pause(chance.uniform(1, 12))
    for _ in range(chance.randint(0, 5)):
        if current.lasts:
            await database.read_back({"max_stale": f"{chance.randint(1, 60)}s"})
            await current.pause(chance.uniform(0, 1))


ACTIVITIES: dict[Activity, int] = {
    trickle: 5,
    load: 1,
    load_and_report: 6,
    report: 1,
    rush: 1,
    pause: 4,
}


async def use(database: Database, current: Round) -> None:
    while current.lasts:
        # Where reads may be long, half of all activities are the one that they belong to.
        usual = database.chance.choices(list(ACTIVITIES), list(ACTIVITIES.values()))[0]
        activity = (
            load_and_report if current.long_reads and database.chance.random() < 0.5 else usual
        )
        database.journal.write(database=database.name, activity=activity.__name__)
        await activity(database, current)
