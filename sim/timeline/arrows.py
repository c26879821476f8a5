"""Matches received messages to sent ones, across the recordings of several nodes.

Messages have no ids, so an arrival is matched to the latest equal message sent to that node. This
requires clocks that are aligned well enough for nothing to arrive before it was sent.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator

from attrs import Factory, define

from protocol.wire.messages import Message


@define
class Arrow:
    """One message that a node has sent, with the time of its arrival at each receiver. Times are in
    µs. ``at`` is on the sender's clock, and each time in ``arrived`` is on the clock of that
    receiver."""

    at: int
    sender: str
    message: Message
    to: tuple[str, ...]
    """The receivers. An empty tuple means a broadcast to all nodes."""
    arrived: dict[str, int] = Factory(dict[str, int])


class Arrows:
    def __init__(self) -> None:
        self._sent = defaultdict[tuple[str, Message], list[Arrow]](list)
        self._arrived = defaultdict[tuple[str, Message, str], list[int]](list)

    def sent(self, arrow: Arrow) -> None:
        self._sent[arrow.sender, arrow.message].append(arrow)

    def arrived(self, at: int, sender: str, message: Message, receiver: str) -> None:
        self._arrived[sender, message, receiver].append(at)

    def _towards(self, sender: str, message: Message, receiver: str) -> list[Arrow]:
        equal = self._sent.get((sender, message), [])
        return [sent for sent in equal if not sent.to or receiver in sent.to]

    def shifts(self, nodes: list[str]) -> dict[str, int]:
        """Return the offset in µs to add to each node's times, so that no message arrives before it
        was sent. Only messages that were sent and received exactly once are used. If they
        contradict each other, a clock has jumped, and all offsets are 0."""
        fastest: dict[tuple[str, str], int] = {}
        for (sender, message, receiver), times in self._arrived.items():
            arrows = self._towards(sender, message, receiver)
            if len(arrows) == len(times) == 1:
                took = times[0] - arrows[0].at
                fastest[sender, receiver] = min(took, fastest.get((sender, receiver), took))
        shifts = dict.fromkeys(nodes, 0)
        for _ in nodes:
            before = dict(shifts)
            for (sender, receiver), took in fastest.items():
                shifts[receiver] = max(shifts[receiver], shifts[sender] - took + 1)
            if shifts == before:
                return shifts
        return dict.fromkeys(nodes, 0)

    def match(self, shifts: dict[str, int]) -> Iterator[tuple[int, str, Message, str]]:
        """Record each arrival in the arrow of its message. Yield the arrivals that match no arrow,
        in the form in which :meth:`arrived` got them."""
        for (sender, message, receiver), times in self._arrived.items():
            under_way = sorted(self._towards(sender, message, receiver), key=lambda sent: sent.at)
            ahead = shifts[receiver] - shifts[sender]
            for at in sorted(times):
                if sent_before := bisect_right(under_way, at + ahead, key=lambda sent: sent.at):
                    under_way.pop(sent_before - 1).arrived[receiver] = at
                else:
                    yield at, sender, message, receiver
