"""How a member gets the TLS identity of its database from another member.

Before its rqlited starts, it asks a member that has the identity, over the encrypted streams
between nodes. Only members of the incarnation get it. It is checked before it is used, and appears
in no log, error or recording.

An answer is ``+`` and the identity, or ``-`` and one line with the reason."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import trio

from runtime.machine.directories import Directories
from runtime.rqlited.certificates import BYTES, IdentityUnfit, check

PROTOCOL: Final = "database-key"
"""The name of this question on the transport."""

Fetch = Callable[[str, str], Awaitable[bytes]]
"""(peer, incarnation) → the identity. Raises :class:`KeyRefused`."""

_ASK_FOR: Final = 1.0
"""Seconds that one member has to answer before the next one is asked too."""
_WAIT_FOR: Final = 5.0
"""Seconds for which its answer is still taken. Between busy nodes it needs some (F279)."""
_FIRST_PAUSE: Final = 0.01
"""Seconds before the members are asked again. A joining member often learns of a birth before its
founder does."""
_LAST_PAUSE: Final = 0.2
_SAID: Final = 200
_INCARNATION: Final = 255


class KeyRefused(Exception):
    """One member did not give the identity. The text is one line with the reason."""


class KeyMissing(Exception):
    """No member gave the identity in time. The text is one line with the last answer of each."""


class KeyService:
    """Gives this node's identities to other members. ``member`` returns the internal name of an
    incarnation if the asking peer is one of its members by this node's records, else None."""

    def __init__(self, directories: Directories, member: Callable[[str, str], str | None]) -> None:
        self._directories = directories
        self._member = member

    async def answer(self, asker: str, question: bytes) -> bytes:
        """Answer the authenticated peer that asks for the identity of the incarnation in
        ``question``. Never raises: a wrong question gets a refusal. (The transport calls this; it
        waits for nothing.)"""
        await trio.lowlevel.checkpoint()
        incarnation = question[:_INCARNATION].decode(errors="replace")
        name = self._member(asker, incarnation)
        if name is None:
            return b"-not a member of that database here"
        try:
            identity = self._directories.instance(name, incarnation).tls.read_bytes()
            check(identity, incarnation)
        except FileNotFoundError:
            return b"-not here yet"
        except (OSError, ValueError, IdentityUnfit) as error:
            return f"-{type(error).__name__}: it cannot be read here".encode()
        return b"+" + identity


def asking(
    request: Callable[[str, str, bytes, float], Awaitable[bytes]],
    failures: tuple[type[Exception], ...] = (OSError,),
) -> Fetch:
    """The asking side. ``request`` is the transport's (peer, kind, question, seconds) → answer. It
    raises one of ``failures`` if no answer comes."""

    async def fetch(peer: str, incarnation: str) -> bytes:
        try:
            answer = await request(peer, PROTOCOL, incarnation.encode(), _WAIT_FOR)
        except failures as error:
            raise KeyRefused(str(error)[:_SAID] or type(error).__name__) from None
        if answer[:1] != b"+":
            raise KeyRefused(answer[1 : 1 + _SAID].decode(errors="replace") or "an empty answer")
        return answer[1 : 2 + BYTES]

    return fetch


async def obtain(fetch: Fetch, sources: Sequence[str], incarnation: str, within: float) -> bytes:
    """The identity of an incarnation from the first of ``sources`` (peers) that has a good one.
    They are asked in this order, again and again for ``within`` seconds. Raises
    :class:`KeyMissing`."""
    reasons = dict.fromkeys(sources, "no answer yet")
    found: list[bytes] = []

    async def ask(peer: str, refused: trio.Event) -> None:
        pause = _FIRST_PAUSE
        while True:
            try:
                identity = await fetch(peer, incarnation)
                check(identity, incarnation)
            except (KeyRefused, IdentityUnfit) as error:
                reasons[peer] = str(error)
                refused.set()
            else:
                found.append(identity)
                patience.cancel()
            await trio.sleep(pause)
            pause = min(2 * pause, _LAST_PAUSE)

    with trio.move_on_after(within) as patience:
        async with trio.open_nursery() as nursery:
            for peer in sources:
                nursery.start_soon(ask, peer, refused := trio.Event())
                with trio.move_on_after(_ASK_FOR):
                    await refused.wait()
    if found:
        return found[0]
    detail = (
        "; ".join(f"{peer}: {why}" for peer, why in reasons.items()) or "no other member is known"
    )
    raise KeyMissing(f"no TLS identity of {incarnation} within {within:g} s ({detail})")
