"""Names and identities of databases, births and members.

No two (application, name) pairs ever have the same internal name. No name can leave its directory,
or become SQL or shell text (R3, F82).

The internal name is ``<app>_<name>``: ``users`` of ``myapp`` is ``myapp_users``. Every underscore
of the application is doubled, so that different pairs stay different: (``a_b``, ``c``) is
``a__b_c`` and (``a``, ``b_c``) is ``a_b_c``. A name begins with a letter or digit. So the separator
is the end of the first run with an *odd* number of underscores.
"""

from __future__ import annotations

import hashlib
import re
from functools import lru_cache
from typing import NamedTuple

from attrs import field, frozen

from protocol import limits

Peer = str
"""A libp2p peer id, base58. Coordinators are the lowest in plain lexicographic order (R46)."""

_PART = re.compile(r"[a-z0-9](?:[a-z0-9_-]*[a-z0-9])?")
_INTERNAL = re.compile(r"((?:[a-z0-9-]|__)+)_([a-z0-9][a-z0-9_-]*)")


class InvalidName(ValueError):
    """The name of an application or a database breaks the rules (R3). The text of the error may be
    shown to a client."""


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
    """The name that a client uses, scoped by its application (R3). Raises :class:`InvalidName`."""

    app: str = field(
        validator=lambda _self, _attribute, value: _valid("application name", value) and None
    )
    name: str = field(
        validator=lambda _self, _attribute, value: _valid("database name", value) and None
    )

    @property
    def internal(self) -> str:
        """The internal name, different for each pair. It is also the name of the directory
        (R50)."""
        return f"{self.app.replace('_', '__')}_{self.name}"

    @staticmethod
    @lru_cache(maxsize=limits.NAMES_CACHED)
    def internal_of(app: str, name: str) -> str:
        """The internal name of valid parts. Results are remembered, because the same names are
        needed again and again."""
        return DatabaseName(app, name).internal

    @classmethod
    def of_internal(cls, internal: str) -> DatabaseName:
        """The inverse of :attr:`internal`. Raises :class:`InvalidName` for text that is no internal
        name."""
        match = _INTERNAL.fullmatch(internal)
        if match is None:
            raise InvalidName(f"{internal[:64]!r} is no internal database name")
        return cls(match[1].replace("__", "_"), match[2])


class Dot(NamedTuple):
    """The n-th birth made under one store id. A causal context is a set of these (P14, P20)."""

    store: str
    n: int


def incarnation_id(dot: Dot, nonce: str) -> str:
    """The text of an incarnation, ``<store>-<n>-<nonce>`` (P14). Two nonces on one dot mean two
    incarnations (F32)."""
    return f"{dot.store}-{dot.n}-{nonce}"


def dot_of(incarnation: str) -> Dot:
    """The dot in an incarnation's text. Raises ValueError when the text is no incarnation."""
    store, n, _nonce = incarnation.split("-")
    return Dot(store, int(n))


def node_id(peer: Peer, incarnation: str, join: int) -> str:
    """The Raft server id of a member: its peer id, the incarnation and its join stamp. A member
    that lost its directory gets a new stamp, so it never comes back with its old vote (P54). The id
    does not contain the address: a new port is not a new identity."""
    return f"{peer}.{incarnation}.{join}"


def derived(seed: bytes, *parts: object, size: int = 8) -> str:
    """Hex text of ``size`` bytes, derived from entropy that arrived as an input. The engine has no
    random source of its own."""
    text = "\x1f".join(str(part) for part in parts).encode()
    return hashlib.blake2b(text, key=seed[:64], digest_size=size).hexdigest()


def check_pattern(pattern: str) -> None:
    """Raises :class:`InvalidName` unless this is the name of a database, with ``*`` in the place of
    any of its parts."""
    try:
        DatabaseName("a", pattern.replace("*", "a"))
    except InvalidName:
        raise InvalidName(
            f"{pattern[:80]!r} is neither the name of a database nor a pattern such as 't-*'"
        ) from None
