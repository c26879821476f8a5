"""A message must not wait for many iterations of the node's event loop, because each of them may be
long."""

from __future__ import annotations

from pathlib import Path

import trio

from tests.node.network.transport_world import beat, stations

MESSAGES = 50
READERS = ("handle_incoming", "handle_muxed_stream")
"""Parts of the names of libp2p's tasks that read a connection, and the streams in it."""


class Turns(trio.abc.Instrument):
    """Counts how often the readers had their turn."""

    def __init__(self) -> None:
        self.taken = 0

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self.taken += any(reader in task.name for reader in READERS)


async def test_message_is_read_within_a_few_iterations_of_the_event_loop(tmp_path: Path) -> None:
    async with stations(tmp_path, 2) as (a, b):
        await a.says(beat("formed"), b)
        turns = Turns()
        trio.lowlevel.add_instrument(turns)
        for number in range(MESSAGES):
            a.network.send(b.peer, beat(f"direct {number}"))
            await b.until(lambda number=number: b.senders_of(f"direct {number}"))
        trio.lowlevel.remove_instrument(turns)
        # One turn for the connection and one for the stream; others now and then, for gossip.
        assert turns.taken < 4 * MESSAGES
