"""Keeps clients out of a database while an operator recovers it (F297).

``torpor recover`` drops a database, and imports what was left of it under the same name. In between
a client would find an empty database, and might write to it. So the name is closed before, in the
gateways of all nodes, and opened when the rows are back.

Each node says which names it has closed, and only it can open them again. It tells the others again
and again. They keep what they were told, also on their disks, and ask it again until its list is
empty, or it is retired. So it does no harm if a node is away at any of these steps."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

import msgspec
import trio

from protocol.state import State
from runtime.machine.directories import write_whole
from runtime.monitoring import notes
from runtime.monitoring.others import Question
from runtime.node.ask import Refused
from runtime.transport.network import Network

FILE: Final = "recoveries.json"
LOOK_S: Final = 1.0


class Recovery(msgspec.Struct, frozen=True):
    """Which copy is brought back, and the settings that its database had."""

    incarnation: str
    sleep_after: int
    replicas: int


class Word(msgspec.Struct, frozen=True):
    """What one node has closed, by APP/NAME. Of two words, that with the later ``at`` counts."""

    peer: str
    at: int
    closed: dict[str, Recovery]


class Recoveries:
    """``state`` is only read. ``close`` gives the closed names to the gateway of this node."""

    def __init__(
        self,
        state: State,
        heard: Callable[[], set[str]],
        network: Network,
        data_dir: Path,
        close: Callable[[tuple[str, ...]], None],
    ) -> None:
        self._state = state
        self._me = state.config.peer
        self._heard = heard
        self._path = data_dir / FILE
        self._close = close
        self._words = notes.read(self._path, dict[str, Word])
        self._stored = self._closed()
        self._storing = trio.Lock()
        self._exchange = Question(network, self._me, "closed names", Word, self._answer)
        self._tell_gateway()

    @property
    def own(self) -> dict[str, Recovery]:
        """The recoveries that were begun on this node, and have not ended."""
        return self._closed().get(self._me, {})

    def problems(self) -> list[str]:
        return [
            f"{name} is closed while it is recovered on {peer}; if that command has ended, give it "
            f"there again: torpor recover {name}"
            for peer, closed in self._closed().items()
            for name in closed
        ]

    async def begin(self, name: str, recovery: Recovery) -> None:
        """Returns when every node that is heard keeps clients out. Raises :class:`Refused`."""
        for peer, closed in self._closed().items():
            if peer != self._me and name in closed:
                raise Refused(f"{name} is being recovered on {peer}")
        before = self.own
        try:
            if silent := await self._say(before | {name: recovery}):
                raise Refused(f"{', '.join(sorted(silent))} does not answer: try again")
        except Refused:
            await self._say(before)
            raise

    async def end(self, name: str) -> None:
        """Raises :class:`Refused`."""
        await self._say({key: one for key, one in self.own.items() if key != name})

    async def run(self) -> None:
        """Until cancelled."""
        while True:
            await trio.sleep(LOOK_S)
            for peer in self._state.retired.intersection(self._closed()):
                self._take(Word(peer, self._words[peer].at + 1, {}))
            await self._talk(self._heard() if self.own else self._heard() & self._closed().keys())
            await self._store()

    async def _say(self, closed: dict[str, Recovery]) -> set[str]:
        """Returns the nodes that are heard, and have not answered."""
        self._words[self._me] = Word(self._me, 0, closed)
        self._tell_gateway()
        if because := await self._store():
            raise Refused(f"{self._path} cannot be written: {because}")
        return await self._talk(self._heard())

    async def _talk(self, peers: Iterable[str]) -> set[str]:
        others = set(peers) - {self._me}
        answers = await self._exchange.ask(others, msgspec.json.encode(self._word()).decode())
        for word in answers.values():
            self._take(word)
        return others - answers.keys()

    def _answer(self, theirs: str) -> Word:
        self._take(msgspec.json.decode(theirs, type=Word))
        return self._word()

    def _word(self) -> Word:
        return Word(self._me, time.time_ns(), self.own)

    def _take(self, word: Word) -> None:
        before = self._words.get(word.peer, Word(word.peer, 0, {}))
        if word.at > before.at:
            self._words[word.peer] = word
            if word.closed != before.closed:
                self._tell_gateway()

    def _closed(self) -> dict[str, dict[str, Recovery]]:
        return {peer: word.closed for peer, word in self._words.items() if word.closed}

    def _tell_gateway(self) -> None:
        self._close(tuple(sorted(name for closed in self._closed().values() for name in closed)))

    async def _store(self) -> str:
        """Write what has changed. Returns why that has failed, or nothing."""
        async with self._storing:
            closed, data = self._closed(), msgspec.json.encode(self._words)
            if closed != self._stored:
                try:
                    await trio.to_thread.run_sync(write_whole, self._path, data)
                except OSError as error:
                    return str(error.strerror)
                self._stored = closed
            return ""
