"""A client's request as a value, which can be forwarded to another gateway or worker.

- A call is forwarded as the bytes that its client sent, with the application that the first gateway
  authenticated. The member validates it again, and accepts nothing that the client itself could not
  have sent (F93).
- If any attempt may have written, the call's error says so, even if a later attempt certainly did
  nothing (F86).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from fnmatch import fnmatchcase
from functools import lru_cache
from typing import Any, Final
from urllib.parse import quote, unquote

import msgspec
from attrs import define, evolve

from protocol.ids import DatabaseName, InvalidName
from protocol.wire.records import SCOPES
from runtime.gateway.problems import ApiError

APPLICATION: Final = b"x-torpor-application"
"""Between gateways it names the application. From a client it only says which one is meant."""
MILLISECONDS: Final = b"x-torpor-milliseconds-left"
FORWARDED: Final = b"x-torpor-call"
"""Between gateways: the scope, the id of the key, and those of these flags that are set."""
_FLAGS: Final = ("awake", "relay", "stand_in", "settling")
INCARNATION: Final = b"x-torpor-incarnation"
"""Between gateways: :attr:`Caller.incarnation`."""
CREDENTIAL: Final = b"x-torpor-credential"
"""Between gateways: :attr:`Caller.credential`."""
SCHEMA: Final = b"x-torpor-schema"
"""From a client: the number of the migration that its database must have, or ``any``. Between
gateways: the number, and perhaps its digest."""
_SCHEMA: Final = re.compile(rb"([0-9]{1,9})(?: ([0-9a-f]{64}))?")
REQUEST_ID: Final = b"x-request-id"
IDEMPOTENCY_KEY: Final = b"idempotency-key"
JSON: Final = "application/json"
NO_APP: Final = "(operator)"
"""No application can have this name."""

ByName = Mapping[bytes, bytes]


def by_name(headers: Sequence[tuple[bytes, bytes]]) -> ByName:
    """The headers of a request. The values of several with one name are joined by commas (RFC 9110,
    5.3), so no part of the gateway uses the first one and another part the last one."""
    found = dict(headers)
    if len(found) < len(headers):
        found.clear()
        for name, value in headers:
            found[name] = b"%b, %b" % (found[name], value) if name in found else value
    return found


CLIENTS: Final = "/v1/database/"
MEMBERS: Final = "/v1/member/"
"""The paths of the endpoints: for clients, and for the gateways of other nodes."""


def public_path(path: str) -> str:
    """Where clients find an endpoint. Those of management have their own prefix."""
    return f"/v1/{path}" if path.startswith("admin/") else CLIENTS + path


class Caller(msgspec.Struct, frozen=True):
    """The application that calls, and what it may do."""

    app: str
    scope: str = "admin"
    """What the key allows: one of :data:`protocol.wire.records.SCOPES`."""
    key_id: str = ""
    forwarded: bool = False
    """Another gateway has already checked the key."""
    databases: str = "*"
    """The pattern of the names that the key opens (R24)."""
    charge: Callable[[str], None] | None = None
    """Charges the request to this database's share of the application's rate, if there is a rate
    (R69). Raises :class:`ApiError`."""

    incarnation: str = ""
    """For a token of the cluster: the only incarnation that it opens. It creates none (R90)."""
    operator: bool = False
    """The key is an operator's. It acts as an admin key of the application that the request names,
    and ``app`` is :data:`NO_APP` if there is none."""
    credential: str = ""
    """A digest of its key or token, in 24 hexadecimal digits. Unlike ``key_id``, it tells two
    tokens apart. Empty for the node's own calls."""

    @property
    def who(self) -> tuple[str, str, str, str]:
        """The fields of its :class:`runtime.operations.Identity`."""
        if self.operator:
            return self.key_id, "", "operator", "*"
        return self.key_id, self.app, self.scope, self.databases

    def reaches(self, incarnation: str) -> bool:
        """Check this wherever a name has led to data. The first gateway may not know yet that the
        token's database was dropped, and that another one has its name (F398)."""
        return not self.incarnation or self.incarnation == incarnation

    def opens(self, name: str) -> bool:
        return self.databases == "*" or fnmatchcase(name, self.databases)

    def may(self, scope: str) -> bool:
        return SCOPES.index(self.scope) >= SCOPES.index(scope)


def forwarded_with(headers: ByName) -> tuple[str, str, list[str]]:
    """The scope, key id and flags in the :data:`FORWARDED` header."""
    scope, _, rest = headers.get(FORWARDED, b"").decode("latin-1").partition(" ")
    key_id, *flags = rest.split(" ")
    return scope if scope in SCOPES else "admin", unquote(key_id), flags


@define
class Doubt:
    """Whether a write of one call may have happened."""

    exists: bool = False
    """One of its attempts has committed, or may have."""


class Call(msgspec.Struct, frozen=True):
    """One request."""

    caller: Caller
    request_id: str
    endpoint: str
    """Its path below :data:`CLIENTS`. For an import it includes the query string, which names the
    ``database``."""
    body: bytes
    timeout_s: float
    """How long it may take, for the text of a failure."""
    deadline: float
    """Loop time."""
    writes: bool = False
    """It may have written something even when it fails."""
    idempotency_key: str = ""
    content_type: str = JSON
    database: str = ""
    doubt: Doubt = msgspec.field(default_factory=Doubt)
    named: set[str] = msgspec.field(default_factory=set)  # pyright: ignore[reportUnknownVariableType]
    """The database that it is about, as soon as its name is checked."""
    creates: bool | None = None
    """Whether its database is created if there is none (R23). None: only if the call writes, and
    the settings let writes create."""
    once: bool = False
    """It has one effect however often it is sent, without a key of its client's."""
    awake: bool = False
    """Another member has the database awake, so wait only briefly at a closed gate. A member whose
    rqlited does not start would otherwise delay the search for the leader."""
    relay: bool = False
    """The first gateway cannot reach the leader, so this member forwards it once more."""
    stand_in: bool = False
    """A follower may serve it, because nobody has answered as the leader."""
    settling: bool = False
    """Its session is unreachable, so it only resolves the outcome of its step."""
    first_key_id: str = ""
    """If it was forwarded: the id of the key that the first gateway has checked."""
    schema: int = 0
    """Its statements run only if the database has the migration with this number."""
    schema_digest: str = ""
    """If not empty, that migration must have this digest."""
    migrates: bool = True
    """A database that is behind its set is migrated first."""

    changes: list[tuple[str, dict[str, Any]]] = msgspec.field(default_factory=list)  # pyright: ignore[reportUnknownVariableType]
    """See :meth:`audit`."""

    def audit(self, operation: str, **arguments: str | float | None) -> None:
        """Note a change that this call is about to make. When the call ends, the gateway that has
        checked its key writes it to the audit log, with the outcome (R70). Pass no secret."""
        self.changes.append((operation, arguments))

    def failure(self, problem: ApiError) -> ApiError:
        """The error for the client: ``problem``, marked as in doubt if an earlier attempt is."""
        if self.doubt.exists and not problem.may_have_committed:
            return evolve(problem, may_have_committed=True)
        return problem

    @property
    def app(self) -> str:
        return self.caller.app

    @property
    def repeatable(self) -> bool:
        """It may be sent again even if rqlited may already have received it: it only reads, or its
        key makes sure that it takes effect once (F86)."""
        return not self.writes or self.once or self.idempotency_key != ""

    @property
    def may_be_forwarded(self) -> bool:
        """It came from a client, or this node is to relay it (F93)."""
        return self.relay or not self.caller.forwarded

    @property
    def key_id(self) -> str:
        return self.first_key_id or self.caller.key_id

    @property
    def too_late(self) -> str:
        return f"the request did not end within {self.timeout_s:g} s"

    def with_headers(self, headers: ByName) -> Call:
        """This call with the schema that it names, and with the key id and flags of the first
        gateway if it was forwarded. Raises :class:`ApiError`."""
        call = self
        if (schema := headers.get(SCHEMA)) == b"any":
            call = msgspec.structs.replace(call, migrates=False)
        elif schema is not None:
            if (found := _SCHEMA.fullmatch(schema)) is None:
                detail = "X-Torpor-Schema must be the number of a migration, such as 7, or any"
                raise ApiError("bad-request", detail)
            digest = (found[2] or b"").decode()
            call = msgspec.structs.replace(call, schema=int(found[1]), schema_digest=digest)
        if not call.caller.forwarded:
            return call
        _, key_id, flags = forwarded_with(headers)
        return msgspec.structs.replace(
            call, first_key_id=key_id, **{flag: flag in flags for flag in _FLAGS}
        )

    def hop_headers(self, seconds_left: float) -> str:
        """The headers for a member's gateway, each with its line end."""
        flags = " ".join(flag for flag in _FLAGS if getattr(self, flag))
        headers = (
            f"{APPLICATION.decode()}: {self.app}\r\n{REQUEST_ID.decode()}: {self.request_id}\r\n"
            f"{MILLISECONDS.decode()}: {max(1, int(seconds_left * 1000))}\r\n"
            f"{FORWARDED.decode()}: {self.caller.scope} {quote(self.key_id) or '-'} {flags}\r\n"
            f"{CREDENTIAL.decode()}: {self.caller.credential}\r\n"
        )
        if self.caller.incarnation:
            headers += f"{INCARNATION.decode()}: {self.caller.incarnation}\r\n"
        if self.schema:
            headers += f"{SCHEMA.decode()}: {self.schema} {self.schema_digest}".rstrip() + "\r\n"
        return headers + (
            f"{IDEMPOTENCY_KEY.decode()}: {self.idempotency_key}\r\n"
            if self.idempotency_key
            else ""
        )


def checked(call: Call, name: str) -> str:
    """Return the database name if it is valid (R3, F82) and the caller's key opens it (R24), and
    charge the request to its rate, once. This precedes any other use of the name, so an error does
    not reveal whether the database exists. Raises :class:`ApiError`."""
    if not call.caller.opens(_valid(call.app, name)):
        raise ApiError("forbidden", f"this key opens {call.caller.databases!r}, and not {name!r}")
    if call.caller.charge is not None and name not in call.named:
        call.caller.charge(name)
    call.named.add(name)
    return name


@lru_cache(4096)
def _valid(app: str, name: str) -> str:
    try:
        return DatabaseName(app, name).name
    except InvalidName as error:
        raise ApiError("invalid-name", str(error)) from None
