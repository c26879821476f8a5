"""Names and identities of databases, incarnations and members.

No two (application, name) pairs have the same internal name, and no name can escape its directory
or inject SQL or shell text (R3).

The internal name is ``<app>_<name>``, with every underscore of the application doubled: (``a_b``,
``c``) is ``a__b_c`` and (``a``, ``b_c``) is ``a_b_c``. A name begins with a letter or digit, so the
separator is the end of the first run with an *odd* number of underscores.
"""

from __future__ import annotations

import hashlib
import re
from functools import lru_cache
from typing import NamedTuple

from attrs import field, frozen

from protocol import limits

Peer = str
"""A node's id, which is its libp2p peer id in base58. Where nodes need a coordinator, the one whose
id sorts lowest as a string tries first (R46)."""

_PART = re.compile(r"[a-z0-9](?:[a-z0-9_-]*[a-z0-9])?")
_INTERNAL = re.compile(r"((?:[a-z0-9-]|__)+)_([a-z0-9][a-z0-9_-]*)")


class InvalidName(ValueError):
    """The name of an application or of a database is invalid, or a pattern of names, or an internal
    name (R3). The error's message may be shown to a client."""


def _valid(kind: str, text: object) -> str:
    if not isinstance(text, str) or not text:
        raise InvalidName(f"the {kind} is missing")
    if len(text) > limits.NAME_LENGTH:
        raise InvalidName(f"the {kind} is longer than {limits.NAME_LENGTH} characters")
    if not _PART.fullmatch(text):
        raise InvalidName(
            f"the {kind} {text[:64]!r} is not valid: use lower-case letters, digits, '_' and '-', "
            "beginning and ending with a letter or digit"
        )
    return text


@frozen(order=True)
class DatabaseName:
    """A database's name as a client uses it, together with the name of its application (R3). The
    constructor raises :class:`InvalidName` if either is invalid."""

    app: str = field(
        validator=lambda _self, _attribute, value: _valid("application name", value) and None
    )
    name: str = field(
        validator=lambda _self, _attribute, value: _valid("database name", value) and None
    )

    @property
    def internal(self) -> str:
        """The internal name, which is unique for each pair of application and name. It also names
        the database's folder in the data directory (R50)."""
        return f"{self.app.replace('_', '__')}_{self.name}"

    @staticmethod
    @lru_cache(maxsize=limits.NAMES_CACHED)
    def internal_of(app: str, name: str) -> str:
        """Return :attr:`internal` for this pair, from a cache. Raises :class:`InvalidName`."""
        return DatabaseName(app, name).internal

    @classmethod
    def of_internal(cls, internal: str) -> DatabaseName:
        """Parse an internal name. This is the inverse of :attr:`internal`. Raises
        :class:`InvalidName`."""
        match = _INTERNAL.fullmatch(internal)
        if match is None:
            raise InvalidName(f"{internal[:64]!r} is not an internal database name")
        return cls(match[1].replace("__", "_"), match[2])


def label_of(internal: str) -> str:
    """Return ``APP/NAME``, which is how users name a database, for its internal name. Any other
    text is returned as it is, such as the name of a stray directory."""
    try:
        name = DatabaseName.of_internal(internal)
    except InvalidName:
        return internal
    return f"{name.app}/{name.name}"


class Dot(NamedTuple):
    """Identifies one creation of a database: the ``n``-th that the node with the store id ``store``
    has begun. A node's causal context is the set of the dots that it has seen (P14, P20)."""

    store: str
    n: int


def incarnation_id(dot: Dot, nonce: str) -> str:
    """Return the id of an incarnation, ``<store>-<n>-<nonce>`` (P14). Two ids with the same dot and
    different nonces are different incarnations."""
    return f"{dot.store}-{dot.n}-{nonce}"


def dot_of(incarnation: str) -> Dot:
    """Return the store id and the number with which an incarnation's id begins. Raises ValueError
    if the text is not such an id."""
    store, n, _nonce = incarnation.split("-")
    return Dot(store, int(n))


def node_id(peer: Peer, incarnation: str, generation: int, join: int) -> str:
    """Return a member's server id in Raft. A member that has lost its data rejoins with a new
    ``join`` number, so Raft never takes it for the voter that it once was (P54). The id omits the
    address, because a member that gets a new address keeps its identity."""
    return f"{peer}.{incarnation}.{generation}.{join}"


def derived(seed: bytes, *parts: object, size: int = 8) -> str:
    """Return a pseudo-random id of ``size`` bytes in hex, which is a keyed hash of ``parts``. The
    engine has no source of randomness, so a caller that needs some passes the entropy of the
    ``Boot`` input as ``seed``."""
    text = "\x1f".join(str(part) for part in parts).encode()
    return hashlib.blake2b(text, key=seed[:64], digest_size=size).hexdigest()


def check_pattern(pattern: str) -> None:
    """Raise :class:`InvalidName` unless ``pattern`` is a valid database name, apart from any ``*``
    wildcards in it."""
    try:
        DatabaseName("a", pattern.replace("*", "a"))
    except InvalidName:
        raise InvalidName(
            f"{pattern[:80]!r} is neither the name of a database nor a pattern such as 't-*'"
        ) from None
