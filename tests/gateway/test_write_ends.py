"""A write that ends early, at whatever turn of the event loop: by its deadline, or since whoever
waited for it is gone. What its client was told is true, and the door counts it for as long as
rqlited has it (F107, P30)."""

from __future__ import annotations

import asyncio

import pytest

from runtime.gateway.routing.group_commit import STALLED_S
from tests.gateway.writes_world import Clock, Server, Worker, play, turns

MINE = "INSERT INTO mine VALUES (1)"
STALLS, ANSWERS = 30, 60
"""Turns after which what hangs has hung for long enough that others go, and after which rqlited
answers."""
WITHIN = 60.0


async def _ends(at: int, how: str, sql: str, connections: int, others: int) -> bool:
    """One write of several, behind ``others``, ends ``at`` this turn. Whether there was such a
    turn."""
    loop = asyncio.get_running_loop()
    assert isinstance(loop, Clock)
    server = Server()
    async with await asyncio.start_server(server, "127.0.0.1", 0) as listening:
        host, port = listening.sockets[0].getsockname()
        worker = Worker(loop, f"http://{host}:{port}", connections)
        before = [worker.write(f"INSERT INTO before VALUES ({n})") for n in range(others)]
        mine = worker.write(sql, WITHIN)
        behind = worker.write("INSERT INTO behind VALUES (1)")
        tasks = {*before, mine, behind}
        turn = 0
        reached = False
        while not all(task.done() for task in tasks):
            if turn == at and not mine.done():
                reached = True
                if how == "cancelled":
                    mine.cancel()
                else:
                    loop.now += WITHIN
            if turn == STALLS:
                loop.now += STALLED_S
            if turn >= ANSWERS:
                server.open.set()
                loop.now += 0.01  # who was refused a connection pauses
            await asyncio.sleep(0)
            assert worker.doors.in_flight >= server.held, "the door counts what rqlited has"
            turn += 1
        heard = [statement for request in server.heard for statement in request]
        outcome = "nothing" if mine.cancelled() else mine.result()
        assert heard.count(sql) <= 1, "once at most"
        assert outcome != "done" or sql in heard
        assert outcome != "not done" or sql not in heard, (
            f"told that it has not happened, and sent: {server.heard}"
        )
        assert [task.result() for task in (*before, behind)] == ["done"] * (others + 1)
        assert len(heard) - heard.count(sql) == others + 1
        await turns(lambda: worker.doors.in_flight == 0)  # what nobody waits for any more
        later = worker.write("INSERT INTO later VALUES (1)")
        await turns(later.done)  # without a leap: nothing is left for which it would wait
        assert later.result() == "done"
        assert worker.doors.in_flight == 0
        worker.close()
    return reached


@pytest.mark.parametrize("how", ["cancelled", "late"])
@pytest.mark.parametrize(
    "sql", [MINE, "ALTER TABLE mine ADD n"], ids=["together with others", "alone"]
)
@pytest.mark.parametrize(("connections", "others"), [(8, 0), (8, 2), (1, 1), (1, 2), (2, 3)])
def test_F107_P30_a_write_may_end_at_any_turn(
    how: str, sql: str, connections: int, others: int
) -> None:
    async def story() -> None:
        at = 0
        while await _ends(at, how, sql, connections, others):
            at += 1
        assert at > ANSWERS, "until it is answered"

    play(story())
