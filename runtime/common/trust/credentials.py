"""The keys by which clients know their cluster: that of its CA, and those of tenants' tokens.

The bucket has them, so that a restored cluster is the same to its clients. They admit no node, and
the cluster secret cannot be computed from them.
"""

from __future__ import annotations

from collections.abc import Iterable

from attrs import evolve, field, frozen


@frozen
class Issuer:
    """An issuer whose JSON Web Tokens are accepted, with one algorithm, one key and one
    audience."""

    algorithm: str
    key: bytes = field(repr=False)
    """For HS256 the secret, for EdDSA the public key in PEM."""
    audience: str
    application_claim: str
    """The claim that names the token's application."""
    scope_claim: str
    """The claim that names its scope."""
    database_claim: str = "database"
    """The claim that limits it to some databases."""
    require_database_claim: bool = False
    """Whether a token without that claim is rejected. Otherwise it opens all databases."""


@frozen
class TokenKey:
    """Signs and verifies the tokens that the cluster issues itself."""

    secret: str
    """The id of the secret from which it is derived, which tokens carry. Empty for the first."""
    key: bytes = field(repr=False)
    until: int = 0
    """Unix seconds at which its tokens end; 0 while it is current."""

    def ending(self, until: int) -> TokenKey:
        """This key, with tokens that end no later than ``until``. 0 changes nothing."""
        return evolve(self, until=min(filter(None, (self.until, until)), default=0))


def _current_last(keys: Iterable[TokenKey]) -> tuple[TokenKey, ...]:
    return tuple(sorted(keys, key=lambda key: (not key.until, key.secret)))


@frozen
class Credentials:
    ca_cluster: str
    """The id of the cluster that made the CA, which is part of the CA's name."""
    ca_key: bytes = field(repr=False)
    token_keys: tuple[TokenKey, ...] = field(converter=_current_last)
    """The last one signs new tokens."""

    def join(self, other: Credentials) -> Credentials:
        """Merge two views of one cluster's credentials. The earliest end of a key counts, so a node
        that has missed a rotation brings no token back."""
        keys: dict[str, TokenKey] = {}
        for key in (*self.token_keys, *other.token_keys):
            keys[key.secret] = keys.get(key.secret, key).ending(key.until)
        return evolve(self, token_keys=keys.values())
