"""Reads what a verified token opens from its claims (R36).

A provider copies its users' input into claims, such as the name of an organization, or the scope
that an OAuth client has requested. So the issuer's entry in the settings bounds what a claim can
grant, and no claim is normalized, which could give two tenants one name.

The functions raise :class:`InvalidClaim`.
"""

from __future__ import annotations

import re
from typing import Any, Final, cast

from protocol.ids import InvalidName, check_pattern
from protocol.wire.records import SCOPES
from runtime.common.trust.credentials import Issuer

type Claims = dict[str, Any]

_START_OF_WORD: Final = re.compile(r"^|[\W_]")
_MAX_AUDITED_CHARACTERS: Final = 256


class InvalidClaim(ValueError):
    """Raised if a claim is missing, is malformed, or exceeds what its issuer may grant. The message
    is for the token's holder."""


def check_application(claims: Claims, issuer: Issuer) -> None:
    """Reject a token that was issued for another application than its issuer's. The claim is
    optional, and never chooses the application."""
    if _value(claims, issuer.application_claim) not in (None, issuer.application):
        raise InvalidClaim(
            f"the token's claim {issuer.application_claim!r} must be absent, or be "
            f"{issuer.application!r}: its issuer signs only for that application"
        )


def scope(claims: Claims, issuer: Issuer) -> str:
    """Return the highest scope in a string of words or an array of roles, lowered to the issuer's
    maximum. To a provider, ``admin`` usually means a user who administers one tenant."""
    value = _value(claims, issuer.scope_claim)
    words = value.split(" ") if isinstance(value, str) else value
    named = [known for known in SCOPES if isinstance(words, list) and known in words]
    if not named:
        raise InvalidClaim(
            f"the token's claim {issuer.scope_claim!r} names none of {', '.join(SCOPES)}"
        )
    return min(named[-1], issuer.max_scope, key=SCOPES.index)


def databases(claims: Claims, issuer: Issuer) -> str:
    """Return the name of the token's database, or a pattern if the issuer may grant one."""
    name = issuer.database_claim
    value = _value(claims, name)
    if value is None:
        raise InvalidClaim(f"the token lacks the claim {name!r}: add it, with a database's name")
    try:
        check_pattern(value if isinstance(value, str) else "")
    except InvalidName:
        raise InvalidClaim(
            f"the token's claim {name!r} names no database: it must be one string of lower-case "
            "letters, digits, '_' and '-'"
        ) from None
    if "*" in value and not issuer.allow_patterns:
        raise InvalidClaim(
            f"the token's claim {name!r} is a pattern: name one database, or set allow_patterns "
            "for its issuer"
        )
    return value


def row_limit(claims: Claims, issuer: Issuer) -> int:
    """Return the token's row limit, or 0 if it has none.

    The claim may have any prefix of the other claims' names, such as ``app_metadata.`` or a URL. Of
    several limits the lowest counts, so one that a user can set never lifts another."""
    names = {
        name[: start.end()] + "row_limit"
        for name in (issuer.application_claim, issuer.scope_claim, issuer.database_claim)
        for start in _START_OF_WORD.finditer(name)
    }
    limits: list[int] = []
    for name in sorted(names):
        value = _value(claims, name)
        if value is None:
            continue
        if type(value) is not int or not 0 <= value < 2**31:
            raise InvalidClaim(f"the token's claim {name!r} must be a number of rows")
        if value:
            limits.append(value)
    return min(limits, default=0)


def audited(claims: Claims) -> tuple[tuple[str, str], ...]:
    """Return the name and the text of ``iss`` and ``sub``, where the token has them. A lone
    surrogate is replaced, or a user could have a name that makes its audit entries fail."""
    return tuple(
        (name, str(claims[name])[:_MAX_AUDITED_CHARACTERS].encode(errors="replace").decode())
        for name in ("iss", "sub")
        if claims.get(name) is not None
    )


def _value(claims: Claims, name: str) -> Any:
    """Return the claim ``name``, or None if it is absent or null. The name is either that of one
    claim, as a URL is, or a path whose dots lead into nested objects."""
    nested: Any = claims
    for part in name.split("."):
        nested = cast("Claims", nested).get(part) if isinstance(nested, dict) else None
    if "." not in name or name not in claims:
        return nested
    # A user who can add claims must not override a nested one, or the other way round.
    if nested is not None:
        raise InvalidClaim(f"the token has the claim {name!r} twice: by that name, and nested")
    return claims[name]
