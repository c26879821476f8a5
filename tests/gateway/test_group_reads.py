"""Reads that go to a real rqlited together get what each would get alone, or nothing (F280)."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import cast

import orjson
import pytest
import trio

from runtime.gateway.frames import Door
from runtime.gateway.problems import Refusal
from runtime.gateway.routing import group_reads
from runtime.gateway.routing.doors import Doors
from runtime.gateway.routing.group_reads import QUICK_S, SMALL, TOGETHER, GroupReads
from runtime.gateway.routing.leaders import Leaders
from runtime.gateway.sql.arguments import Bound
from runtime.gateway.sql.statements import ReadOne, query_target
from runtime.gateway.upstream.client import Upstream
from runtime.gateway.upstream.connection import Response
from tests.gateway.gateway_world import rqliteds
from tests.gateway.writes_world import LONG, Clock, play, turns

pytestmark = pytest.mark.real

ALONE = "to be sent alone"
COUNT = (
    "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c LIMIT ?) SELECT max(n) FROM c"
)


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with rqliteds(tmp_path_factory.mktemp("groups"), "one") as running:
        trio.run(running["one"].ready)
        yield running["one"].url


@pytest.fixture(autouse=True)
def _patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """The worker's clock stands still here, but rqlited's does not."""
    monkeypatch.setattr(group_reads, "_TARGET", query_target(60, "weak", "&timings"))


class Readers:
    """Clients of one statement, which was quick and small the last time."""

    def __init__(self, url: str, sql: str) -> None:
        self.url, self.sql = url, sql
        self.loop = cast("Clock", asyncio.get_running_loop())
        self.doors = Doors(0, LONG, lambda _frame: None, self.loop.time)
        self.doors.tell(Door("incarnation", "app", "users", 1, True, url))
        self.leaders = Leaders()
        self.leaders.trust(url, b"")
        self.upstream = Upstream(8)
        self.groups = GroupReads(self.upstream, self.doors, self.leaders, 1 << 24)
        self.went_alone(0, b"")

    def went_alone(self, seconds: float, body: bytes) -> None:
        self.groups.note(self.url, ReadOne(Bound(self.sql, []), 1), seconds, Response(200, body))

    async def ask(self, *values: object, level: str = "weak") -> list[object]:
        """At one moment, while another query is in flight."""
        other = self.doors.enter("app", "users")
        assert other is not None
        told = await asyncio.gather(*(self.one(value, level) for value in values))
        self.doors.leave(other)
        self.upstream.retire(self.url)
        return told

    async def one(self, value: object, level: str = "weak") -> object:
        read = ReadOne(Bound(self.sql, [value]), 1, level)
        passage = self.doors.enter("app", "users")
        assert passage is not None
        try:
            group = self.groups.join(passage, read)
            if group is None or (response := await group) is None:
                return ALONE
            return orjson.loads(read.answer(response))["items"][0].popitem()[1]
        except Refusal as refusal:
            return refusal.type
        finally:
            self.doors.leave(passage)


@pytest.mark.parametrize(
    ("sql", "values", "told"),
    [
        ("SELECT ?", range(3 * TOGETHER), list(range(3 * TOGETHER))),
        ("SELECT ?", ['"error":', 2**63 - 1], ['"error":', 2**63 - 1]),
        ("SELECT CAST(unhex(?) AS TEXT)", ["41", "ff"], ["A", "value-not-exact"]),
        ("SELECT json(?)", ["1", "{"], [ALONE, ALONE]),
        ("SELECT 1e308 * ?", [1, 10], [ALONE, ALONE]),
        ("SELECT hex(zeroblob(?))", [1, TOGETHER * SMALL], [ALONE, ALONE]),
    ],
)
def test_F280_no_read_gets_the_answer_or_the_error_of_another(
    url: str, sql: str, values: list[object], told: list[object]
) -> None:
    async def story() -> None:
        readers = Readers(url, sql)
        assert await readers.ask(*values) == told
        assert readers.doors.in_flight == 0

    play(story())


def test_F280_only_quick_and_small_weak_reads_in_company_join(url: str) -> None:
    async def story() -> None:
        readers = Readers(url, "SELECT ?")
        assert await readers.one(1) == ALONE
        assert await readers.ask(1, level="strong") == [ALONE]
        for last in ((2 * QUICK_S, b""), (0, bytes(SMALL + 1)), (0, b'{"error":""}')):
            readers.went_alone(*last)
            assert await readers.ask(1) == [ALONE]
            readers.went_alone(0, b"")
        assert await readers.ask(1) == [1]

    play(story())


def test_F147_a_group_does_not_believe_a_leader_that_has_not_proved_itself(url: str) -> None:
    async def story() -> None:
        readers = Readers(url, "SELECT ?")
        readers.leaders.doubt(url)
        assert await readers.ask(1, 2) == [ALONE, ALONE]

    play(story())


def test_F280_reads_that_held_each_other_up_stay_alone_for_a_while(url: str) -> None:
    async def story() -> None:
        readers = Readers(url, COUNT)
        assert await readers.ask(50_000, 50_001) == [50_000, 50_001]
        readers.went_alone(0, b"")
        assert await readers.ask(1, 2) == [ALONE, ALONE]
        readers.loop.now += 3600
        assert await readers.ask(1, 2) == [1, 2]

    play(story())


def test_P30_F280_nobody_waits_for_a_slow_group_but_its_door_does(url: str) -> None:
    async def story() -> None:
        readers = Readers(url, COUNT)
        asked = asyncio.create_task(readers.ask(1, 3_000_000))
        await turns(lambda: bool(readers.upstream.under_way()))
        readers.loop.now += 1
        assert await asked == [ALONE, ALONE]
        assert readers.doors.in_flight == 1
        await turns(lambda: readers.doors.in_flight == 0)

    play(story())
