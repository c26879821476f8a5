"""Checks JSON Web Tokens (RFC 7519), and reads the application and scope from them (R36).

- An issuer has one algorithm and one key of the right kind for it, both fixed when the worker
  starts. So a token cannot choose how it is verified.
- A token must have an expiry, and must be meant for us.
- A verified token is remembered only as long as it is valid.

Single tokens cannot be revoked, so they should not live long.

jwt and cryptography are loaded only where an issuer is named. Without them a worker starts a tenth
faster.
"""

from __future__ import annotations

import importlib
from collections import OrderedDict
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from attrs import frozen

from protocol.ids import DatabaseName, InvalidName, check_pattern
from protocol.wire.records import SCOPES
from runtime.gateway.calls import Caller
from runtime.gateway.problems import ApiError
from runtime.gateway.worker_config import Issuer

if TYPE_CHECKING:
    import jwt

ALGORITHMS: Final = ("EdDSA", "HS256")
LEAST_SECRET: Final = 32
"""The shortest secret for HS256, in bytes (RFC 7518, 3.2)."""
_LONGEST: Final = 8_192
_REMEMBERED: Final = 1_024
_BY_TOKEN: Final = "jwt"
"""Used in place of a key's id: an application's tokens with the same database claim have the
limits of one key."""


class BadKey(ValueError):
    """A key file that does not fit its algorithm. The text is one line that says why."""


def unauthorized(detail: str) -> ApiError:
    return ApiError(
        "unauthorized", detail, headers=(("www-authenticate", 'Bearer realm="torpor"'),)
    )


def is_token(text: str) -> bool:
    """Whether the text looks like a JSON Web Token, not like a key."""
    return text.count(".") == 2


def verification_key(algorithm: str, data: bytes) -> Any:
    """The key that verifies signatures. Raises :class:`BadKey`. Most of all, this prevents that a
    public key is used as a secret."""
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
    from cryptography.hazmat.primitives.serialization import load_pem_public_key

    if algorithm == "EdDSA":
        try:
            key = load_pem_public_key(data)
        except ValueError:
            raise BadKey("it is no public key in PEM (openssl pkey -pubout makes one)") from None
        if not isinstance(key, Ed25519PublicKey):
            raise BadKey("EdDSA needs an Ed25519 key (openssl genpkey -algorithm ed25519)")
        return key
    if b"-----BEGIN" in data:
        raise BadKey("it holds a key in PEM, which is no secret for HS256")
    if len(data) < LEAST_SECRET:
        raise BadKey(f"a secret for HS256 has at least {LEAST_SECRET} bytes (openssl rand -hex 32)")
    return data


@frozen
class _Verified:
    caller: Caller
    expires: float


class Tokens:
    """``wall``: Unix time."""

    def __init__(self, issuers: tuple[Issuer, ...], wall: Callable[[], float]) -> None:
        if issuers:
            importlib.import_module("jwt")  # now, not while the first token waits
        self._issuers = [
            (issuer, verification_key(issuer.algorithm, issuer.key)) for issuer in issuers
        ]
        self._wall = wall
        self._verified: OrderedDict[str, _Verified] = OrderedDict()

    def caller(self, token: str) -> Caller:
        """The caller with this token. Raises :class:`ApiError`."""
        known = self._verified.get(token)
        if known is not None and self._wall() < known.expires:
            return known.caller
        if known is not None:
            del self._verified[token]
        verified = self._verify(token)
        while len(self._verified) >= _REMEMBERED:
            self._verified.popitem(last=False)
        self._verified[token] = verified
        return verified.caller

    def _verify(self, token: str) -> _Verified:
        if not self._issuers:
            raise unauthorized("tokens are not accepted here: security.jwt names no issuer")
        if len(token) > _LONGEST:
            raise unauthorized(f"the token is longer than {_LONGEST} characters")
        import jwt

        try:
            algorithm = jwt.get_unverified_header(token).get("alg")
        except jwt.InvalidTokenError:
            raise unauthorized("the token is malformed") from None
        candidates = [
            (issuer, key) for issuer, key in self._issuers if issuer.algorithm == algorithm
        ]
        if not candidates:
            raise unauthorized("the token's algorithm is none of those of security.jwt")
        problem: ApiError | None = None
        for (
            issuer,
            key,
        ) in candidates:  # several while a key is being replaced, or for several audiences
            try:
                claims = jwt.decode(
                    token,
                    key,
                    algorithms=[issuer.algorithm],
                    audience=issuer.audience,
                    options={
                        "require": ["exp", "aud"],
                        "verify_exp": False,
                        "verify_nbf": False,
                        "verify_iat": False,
                    },
                )
            except jwt.InvalidTokenError as error:
                if problem is None or not isinstance(error, jwt.InvalidSignatureError):
                    problem = _token_error(error, issuer)
                continue
            return self._from_claims(claims, issuer)
        assert problem is not None
        raise problem

    def _from_claims(self, claims: dict[str, Any], issuer: Issuer) -> _Verified:
        """Read the application and scope from a token with a valid signature."""
        expires = _time(claims, "exp")
        if self._wall() >= expires:
            raise unauthorized("the token has expired")
        if "nbf" in claims and self._wall() < _time(claims, "nbf"):
            raise unauthorized("the token is not valid yet")
        app = claims.get(issuer.application_claim)
        try:
            DatabaseName.internal_of(app if isinstance(app, str) else "", "any")
        except InvalidName:
            raise unauthorized(
                f"the token's claim {issuer.application_claim!r} names no application"
            ) from None
        scope = claims.get(issuer.scope_claim)
        named = [one for one in SCOPES if isinstance(scope, str) and one in scope.split()]
        if not named:
            raise unauthorized(
                f"the token's claim {issuer.scope_claim!r} names none of {', '.join(SCOPES)}"
            )
        if issuer.require_database_claim and issuer.database_claim not in claims:
            raise unauthorized(f"the token lacks the claim {issuer.database_claim!r}")
        databases = claims.get(issuer.database_claim, "*")
        try:
            check_pattern(databases if isinstance(databases, str) else "")
        except InvalidName:
            raise unauthorized(
                f"the token's claim {issuer.database_claim!r} names no database and no pattern"
            ) from None
        return _Verified(Caller(str(app), named[-1], _BY_TOKEN, databases=databases), expires)


def _time(claims: dict[str, Any], name: str) -> float:
    """A NumericDate. Raises :class:`ApiError`."""
    value = claims[name]
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise unauthorized(f"the token's claim {name!r} is no time")
    return float(value)


def _token_error(error: jwt.InvalidTokenError, issuer: Issuer) -> ApiError:
    import jwt

    if isinstance(error, jwt.MissingRequiredClaimError):
        return unauthorized(f"the token lacks the claim {error.claim!r}")
    if isinstance(error, jwt.InvalidAudienceError):
        return unauthorized(f"the token is for another audience than {issuer.audience!r}")
    if isinstance(error, jwt.InvalidSignatureError):
        return unauthorized("the token's signature is not that of a key of security.jwt")
    return unauthorized("the token is malformed")
