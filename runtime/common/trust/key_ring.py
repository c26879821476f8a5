"""The format of API keys, and the keys that a gateway worker knows (R36).

The application comes from the key alone, never from the request. A key is shown only once, when it
is made, and stored only as its SHA-256. Keys are long random texts, so a slow hash would not
protect them better. They are compared in constant time.
"""

from __future__ import annotations

import hashlib
import hmac
import re
import secrets
from collections.abc import Iterable, Mapping
from typing import Final, cast

from protocol.wire.records import ApiKey, Scope

_KEY: Final = re.compile(r"torpor_([0-9a-f]{8})_[A-Za-z0-9_-]{22,128}")
_INDEXED: Final = 4
"""How many leading bytes of a key's SHA-256 are used to look it up. The whole digest is then
compared in constant time."""


def new_key(key_id: str = "") -> tuple[str, str]:
    """Return a new API key ``torpor_<id>_<secret>``, and its SHA-256 in hex, which is what is
    stored.

    The id (eight hex digits) may be logged, and is random by default. The secret has 128 bits.
    """
    key = f"torpor_{key_id or secrets.token_hex(4)}_{secrets.token_urlsafe(16)}"
    return key, digest_of(key)


def digest_of(key: str) -> str:
    """The SHA-256 of a key, in hex."""
    return hashlib.sha256(key.encode("ascii", "replace")).hexdigest()


def id_of(text: str) -> str | None:
    """Return the id within ``text`` if that has the format of an API key, and otherwise None. The
    key need not exist."""
    match = _KEY.fullmatch(text)
    return match[1] if match else None


def local_key(digest: str, app: str, scope: Scope) -> ApiKey:
    """Return the entry for an API key that only this node accepts, given the key's SHA-256 in hex.
    The entry's id is zeros, because the node does not know the key's text. A gateway takes the real
    id from the text that a caller presents."""
    return ApiKey("00000000", bytes.fromhex(digest), app, scope, expires=0, name="", store="")


class KeyRing:
    """The keys that a worker knows, including revoked and expired ones.

    ``keys`` and ``scopes`` come from the node's settings, and map a key's digest to its application
    and scope. :meth:`put` adds the cluster's keys, which replace any with the same digest."""

    def __init__(self, keys: Mapping[str, str], scopes: Mapping[str, str]) -> None:
        self._found_by: dict[bytes, dict[bytes, ApiKey]] = {}
        self.revoked: Final[set[bytes]] = set()
        """The digests of the revoked keys. A revocation is never undone."""
        self.put(
            local_key(digest, app, cast("Scope", scopes.get(digest, "admin")))
            for digest, app in keys.items()
        )

    def put(self, keys: Iterable[ApiKey]) -> None:
        for key in keys:
            self._found_by.setdefault(key.sha256[:_INDEXED], {})[key.sha256] = key
            if key.revoked:
                self.revoked.add(key.sha256)

    def find(self, text: str) -> ApiKey | None:
        """The key with this text, or None when it is unknown.

        The first bytes of the digest find the candidates. The rest is compared in constant time, so
        that the time of an error reveals nothing about a stored digest."""
        digest = hashlib.sha256(text.encode("ascii", "replace")).digest()
        match: ApiKey | None = None
        for stored, key in self._found_by.get(digest[:_INDEXED], {}).items():
            if hmac.compare_digest(stored, digest):
                match = key
        return match
