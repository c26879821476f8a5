"""The directories of three nodes, with only the engine's message handlers around them. A test
delivers their messages in any order, any number of times, or never."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from attrs import define, field

from protocol.cluster import directory_sync
from protocol.config import Config
from protocol.node import _MESSAGES
from protocol.state.node import NodeState
from protocol.turn import Turn
from protocol.wire import codec
from protocol.wire.rows import Known

PEERS = ("p1", "p2", "p3")
STORES = {"p1": "aa", "p2": "bb", "p3": "cc"}


@define
class Three:
    states: dict[str, NodeState] = field(init=False)
    flying: list[tuple[str, str, Any]] = field(factory=list)
    """The messages in transit, as (sender, receiver, message)."""
    now: int = 0

    def __attrs_post_init__(self) -> None:
        self.states = {}
        for peer in PEERS:
            state = NodeState(Config(peer), store=STORES[peer], whole=True, known=PEERS)
            state.nodes = {other: Known(other, joined=True) for other in PEERS if other != peer}
            self.states[peer] = state

    def turn(self, peer: str, act: Callable[[Turn], None]) -> None:
        self.now += 1
        turn = Turn(self.states[peer], self.now)
        act(turn)
        while turn.inbox:
            message = turn.inbox.popleft()
            _MESSAGES[type(message)](turn, peer, message)
        self.flying += [(peer, send.to, send.message) for send in turn.sends]
        self.flying += [
            (peer, other, m) for m in turn.broadcasts for other in PEERS if other != peer
        ]

    def deliver(self, sender: str, to: str, message: Any) -> None:
        message = codec.decode(codec.encode(message))
        self.turn(to, lambda turn: _MESSAGES[type(message)](turn, sender, message))

    def sync(self, peer: str, other: str) -> None:
        self.turn(peer, lambda turn: directory_sync.request_round(turn, other))

    def exchange(self) -> None:
        """Let every node sync with every other one, without loss. This is done twice, so that what
        a node learned last is passed on too."""
        self.flying.clear()
        for _ in range(2):
            for peer in PEERS:
                for other in PEERS:
                    if peer != other:
                        self.sync(peer, other)
                        while self.flying:
                            self.deliver(*self.flying.pop(0))
