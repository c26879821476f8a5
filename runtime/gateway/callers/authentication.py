"""Finds the application and scope of a request from its API key or token (R36).

These rules hold:

- The application comes from the key or the token alone, and a request has exactly one of them. A
  client can say which application it means. If the key belongs to another one, the request is
  refused, so nobody takes the databases of one for those of the other (F142).
- Each reason for a refusal has a text of its own, which never repeats the key or token.
- A key is refused as soon as its revocation has arrived (F87).
- A worker that has just started may not know all keys. A request with an unknown key then waits
  until the node has sent them, so that its client need not try again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from runtime.gateway.callers.key_ring import KeyRing, id_of
from runtime.gateway.callers.tokens import Tokens, is_token, unauthorized
from runtime.gateway.calls import APPLICATION, ByName, Caller
from runtime.gateway.frames import Keys
from runtime.gateway.problems import ApiError
from runtime.gateway.worker_config import WorkerConfig

KEYS_WITHIN_S: Final = 5.0
"""How long a request waits for the keys in a worker that has just started. This concerns requests
with an unknown key, and those that ask whether the node is ready."""
LONGEST_SHOWN: Final = 80
"""Characters of an application's name that a refusal repeats."""


class Callers:
    """``wall``: Unix time, by which keys and tokens expire."""

    def __init__(self, config: WorkerConfig, wall: Callable[[], float]) -> None:
        self._ring = KeyRing(config.keys, config.scopes)
        self._tokens = Tokens(config.issuers, wall)
        self._wall = wall
        self._keys_arrived = asyncio.Event()
        self._complete = False

    def learn(self, frame: Keys) -> None:
        """Take in API keys of the directory from the node."""
        self._ring.put(frame.keys)
        self._complete = frame.complete
        if not frame.keys or frame.complete:
            self._keys_arrived.set()

    async def complete(self) -> bool:
        """Whether the node has finished listening (P61), and so knows what other nodes know. Waits
        for the first report about it."""
        try:
            async with asyncio.timeout(KEYS_WITHIN_S):
                await self._keys_arrived.wait()
        except TimeoutError:
            return False
        return self._complete

    def of(self, headers: ByName) -> Awaitable[Caller]:
        """The caller with these headers. Raises :class:`ApiError`."""
        return self.who(presented(headers))

    async def who(self, text: str) -> Caller:
        """The caller with this key or token. Raises :class:`ApiError`."""
        if is_token(text):
            return self._tokens.caller(text)
        key_id = id_of(text)
        if key_id is None:
            raise unauthorized(
                "what was presented is neither an API key (torpor_…) nor a JSON Web Token"
            )
        key = self._ring.find(text)
        if key is None and not self._keys_arrived.is_set():
            await self.complete()
            key = self._ring.find(text)
        if key is None and not self._complete:
            raise ApiError(
                "unavailable",
                f"this gateway does not know the API key {key_id}, and not yet all that there are",
            )
        if key is None:
            raise unauthorized(f"the API key {key_id} is not known")
        if key.revoked:
            raise unauthorized(f"the API key {key_id} was revoked")
        if key.expires and key.expires <= self._wall():
            raise unauthorized(f"the API key {key_id} has expired")
        return Caller(key.app, key.scope, key_id, databases=key.databases)


def check_application(headers: ByName, caller: Caller) -> None:
    """Raises :class:`ApiError` when the request is meant for another application than the key's."""
    value = headers.get(APPLICATION)
    if value is not None and value != caller.app.encode():
        meant = value.decode("latin-1")[:LONGEST_SHOWN]
        raise ApiError(
            "forbidden",
            f"this key is of the application {caller.app}, and the request is for {meant!r}",
        )


def presented(headers: ByName) -> str:
    """Read the key or token from ``Authorization: Bearer …`` or ``X-API-Key: …``. Raises
    :class:`ApiError` when there is none, or more than one."""
    authorization = headers.get(b"authorization", b"").decode("latin-1")
    scheme, _, bearer = authorization.partition(" ")
    if authorization and scheme.lower() != "bearer":
        raise unauthorized("Authorization has another scheme than Bearer")
    found = {bearer.strip(), headers.get(b"x-api-key", b"").decode("latin-1").strip()}
    found.discard("")
    if not found:
        raise unauthorized("send Authorization: Bearer <key or token>, or X-API-Key: <key>")
    text = found.pop()
    if found or "," in text:
        raise unauthorized("the request presents more than one key or token")
    return text
