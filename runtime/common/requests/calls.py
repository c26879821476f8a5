"""What the gateway knows of a client's request besides its work: its caller, limits and fate.

If any attempt may have written, the call's error says so, even if a later attempt certainly did
nothing.
"""

from __future__ import annotations

import math
import re
from collections.abc import Awaitable, Callable, Mapping
from fnmatch import fnmatchcase
from functools import lru_cache
from typing import Any, Final

import msgspec
from attrs import evolve

from protocol.ids import DatabaseName, InvalidName
from protocol.wire.records import SCOPES
from runtime.common.requests.problems import ApiError, status_and_title
from runtime.common.requests.shares import Shares, Tenant

APPLICATION: Final = b"x-torpor-application"
"""The header in which a client names its application."""
SCHEMA: Final = b"x-torpor-schema"
"""The number of the migration that the client's database must have, or ``any``."""
_SCHEMA: Final = re.compile(rb"[0-9]{1,9}")
CREATE: Final = b"x-torpor-create"
"""With the value ``never``, the request's statements do not create their database. This is a header
because 0.5.0 ignores an unknown header, but rejects an unknown member of a body."""
IDEMPOTENCY_KEY: Final = b"idempotency-key"
JSON: Final = "application/json"
NO_APP: Final = "(operator)"
"""Stands for the application when an operator's request names none. No real application can have
this name."""

ByName = Mapping[bytes, bytes]
"""The headers of a request. Their names are in lower case."""
Sink = Callable[[bytes], Awaitable[None]]
"""Takes the next chunk of a file, and returns when its client is ready for more."""


CLIENTS: Final = "/v1/database/"


def public_path(path: str) -> str:
    """Return the full path of an endpoint. Management endpoints have their own prefix."""
    return f"/v1/{path}" if path.startswith("admin/") else CLIENTS + path


class Validity(msgspec.Struct, frozen=True, array_like=True):
    """What can end a key or token after it was accepted. It has no secret, and travels with a
    forwarded call, so that the worker in whose queue the call waits can check it too."""

    expires: float
    """Unix seconds, or infinity."""
    sha256: bytes = b""
    """The digest of an API key. It is empty for a token."""
    generation: int = 0
    """The token generation in which the cluster has issued a token (P24)."""
    secret: str = ""
    """The id of the cluster secret that has signed such a token."""


def _always_valid() -> None:
    """The check of a caller that nothing revokes."""


class Caller(msgspec.Struct, frozen=True):
    """The application that calls, and what it may do."""

    app: str
    scope: str = "admin"
    """What the key allows: one of :data:`protocol.wire.records.SCOPES`."""
    key_id: str = ""
    forwarded: bool = False
    """Another gateway or worker has already checked the key."""
    databases: str = "*"
    """The pattern of the names that the key opens (R24)."""
    charge: Callable[[str], None] | None = None
    """Charges the request to this database's share of the application's rate, if there is a rate
    (R69). Raises :class:`ApiError`."""

    incarnation: str = ""
    """The only incarnation that the caller may open, if it has a token that the cluster issued.
    Such a token cannot create a database (R90)."""
    operator: bool = False
    """The key is an operator's. It acts as an admin key of the application that the request names,
    and ``app`` is :data:`NO_APP` if there is none."""
    credential: str = ""
    """A digest of its key or token, in 24 hexadecimal digits. Unlike ``key_id``, it tells two
    tokens apart. Empty for the node's own calls."""
    validity: Validity | None = None
    """None for the node's own calls, which nothing revokes."""
    row_limit: int = 0
    """The most rows that one transaction may change, or 0 if there is no limit. A caller with a
    limit may not change a schema either."""
    check: Callable[[], None] = _always_valid
    """Raises :class:`ApiError` (``unauthorized``) if the key or token has been revoked or has
    expired by now. Call it after the last wait before a change is made or data is sent, and never
    after a change, whose client must learn of it
    (``specs/design/security.md#when-a-credential-is-checked``)."""

    def unchecked(self) -> Caller:
        """Return this caller for cleaning up after it, which a revocation must not prevent."""
        return msgspec.structs.replace(self, validity=None, check=_always_valid)

    @property
    def who(self) -> tuple[str, str, str, str]:
        """The fields of its :class:`runtime.common.operations.declaration.Identity`."""
        if self.operator:
            return self.key_id, "", "operator", "*"
        return self.key_id, self.app, self.scope, self.databases

    def reaches(self, incarnation: str) -> bool:
        """Return whether the caller may use this incarnation. Check it wherever a name has been
        resolved to data: the first gateway may not know yet that the token's database was dropped,
        and that another one has its name."""
        return not self.incarnation or self.incarnation == incarnation

    def opens(self, name: str) -> bool:
        return self.databases == "*" or fnmatchcase(name, self.databases)

    def may(self, scope: str) -> bool:
        return SCOPES.index(self.scope) >= SCOPES.index(scope)


class Doubt(msgspec.Struct):
    """Whether a write of one call may have happened."""

    exists: bool = False
    """One of its attempts has committed, or may have."""


CLIENT_LEFT: Final = "the client has left"


class Ticket(msgspec.Struct, eq=False):
    """The admission of one request to a worker (:mod:`runtime.gateway.callers.admission`). All
    calls that are derived from the request share it."""

    tenant: Tenant = ("", "")
    """Whom the request is charged to."""
    database: str = ""
    """The request's database, once :func:`checked` has seen its name."""
    readmit: Callable[[Ticket, str], None] | None = None
    """Charges the request to another database. It is set while ``tenant`` is only a guess."""
    essential: bool = False
    """The request continues a transaction or is administrative, so a full pool must not reject
    it."""
    waits: bool = False
    """The request is a long poll."""
    pool: Shares | None = None
    """The pool of which it holds a unit, or None if it is not in flight."""
    bytes: int = 0
    """The bytes of its body that count towards its tenant's share."""
    problem: str = ""
    """The type of the worst error that the response reports within its body, as Hrana and sessions
    do with the status 200. See :meth:`report`."""
    leader: str = ""
    """The peer id of the node that has served the request as its database's leader, or as a relay
    to it. It is empty if no leader was needed."""
    cancelled: str = ""
    """Why the request's work should end, or empty. The work ends at its next :meth:`Call.check`, so
    a write that may have been sent always runs to its end."""
    progress_at: float = -math.inf
    """The loop time of the last :meth:`Call.report_progress`."""
    on_progress: Callable[[], None] | None = None
    """Notifies the worker that has forwarded the request, which has a deadline of its own."""

    def report(self, problem: str) -> None:
        """Note an error within the response. The server's failures outweigh the client's."""
        if not self.problem or status_and_title(problem)[0] >= 500:
            self.problem = problem


class Access(msgspec.Struct, frozen=True):
    """An access to a database's data that belongs in the audit log."""

    operation: str
    arguments: Mapping[str, str | None]
    """It has the database's ``name``, and neither a secret nor a tenant's value."""
    outcome: str = ""
    """``ok`` or a problem type. If it is empty, the outcome is that of the call."""


class Call(msgspec.Struct, frozen=True):
    """One request."""

    caller: Caller
    request_id: str
    endpoint: str
    """The endpoint's path below :data:`CLIENTS`, if it has one."""
    body: bytes
    timeout_s: float
    """The timeout in seconds. It appears in the error message, and ``deadline`` enforces it."""
    base_deadline: float
    """The :attr:`deadline` of a call that has reported no progress."""
    writes: bool = False
    """Whether the call may write, in which case it may have written even when it fails."""
    idempotency_key: str = ""
    doubt: Doubt = msgspec.field(default_factory=Doubt)
    named: set[str] = msgspec.field(default_factory=set)  # pyright: ignore[reportUnknownVariableType]
    """The name of the call's database, which :func:`checked` adds."""
    creates: bool = False
    """Whether its database is created if there is none (R23). For a client's statements, only
    :mod:`runtime.gateway.api.missing` sets this."""
    never_creates: bool = False
    """The client has forbidden its statements to create their database (:data:`CREATE`)."""
    once: bool = False
    """Whether the call takes effect only once however often it is sent, even without an idempotency
    key from its client."""
    awake: bool = False
    """Another member has the database awake, so wait only briefly at a closed gate. A member whose
    rqlited does not start would otherwise delay the search for the leader."""
    relay: bool = False
    """The first gateway cannot reach the leader, so this member forwards it once more."""
    stand_in: bool = False
    """A follower may serve it, because nobody has answered as the leader."""
    settling: bool = False
    """Whether the call's session is unreachable, so that the call only resolves the outcome of its
    step."""
    passive: bool = False
    """The call is no use of its database, so it neither keeps that awake nor wakes it. It fails
    with ``busy`` if it finds a database that is falling asleep."""
    schema: int = 0
    """Its statements run only if the database has the migration with this number."""
    schema_digest: str = ""
    """If not empty, that migration must have this digest."""
    migrates: bool = True
    """A database that is behind its set is migrated first."""
    extendable: bool = False
    """Whether progress in the replication of a large change starts the timeout again. That holds
    for migrations, sessions and libSQL's streams. Other calls have a fixed deadline (R37)."""
    sink: Sink | None = None
    """Receives the response, if the response is a file."""
    ticket: Ticket = msgspec.field(default_factory=Ticket)

    changes: list[tuple[str, dict[str, Any]]] = msgspec.field(default_factory=list)  # pyright: ignore[reportUnknownVariableType]
    """See :meth:`audit`."""
    accesses: list[Access] = msgspec.field(default_factory=list)  # pyright: ignore[reportUnknownVariableType]
    """The accesses that the gateway writes to the audit log when the call ends."""
    address: str = ""
    """The IP address of the client, if the call has not been forwarded."""

    @property
    def deadline(self) -> float:
        """The time at which the call times out, on the event loop's clock. If the call is
        :attr:`extendable`, this may move while somebody waits for it."""
        extended = self.ticket.progress_at + self.timeout_s
        return extended if extended > self.base_deadline else self.base_deadline

    def report_progress(self, now: float) -> None:
        """Start the timeout of an :attr:`extendable` call again, on every node that it has
        passed. A call that has timed out stays so, because its client may have the error.
        ``now`` is the loop time."""
        if self.extendable and now < self.deadline:
            self.ticket.progress_at = now
            if self.ticket.on_progress is not None:
                self.ticket.on_progress()

    def with_timeout(self, seconds: float, now: float) -> Call:
        """Return this call with another timeout, which starts at the loop time ``now``."""
        return msgspec.structs.replace(self, timeout_s=seconds, base_deadline=now + seconds)

    def audit(self, operation: str, **arguments: str | float | None) -> None:
        """Note a change that this call is about to make. When the call ends, the gateway that has
        checked its key writes it to the audit log, with the outcome (R70). Pass no secret."""
        self.changes.append((operation, arguments))

    def check(self) -> None:
        """Raise :class:`ApiError` if the credential has ended (see :attr:`Caller.check`), or if the
        request was cancelled. Neither prevents the cleanup after a caller."""
        self.caller.check()
        if self.ticket.cancelled and self.caller.validity is not None:
            raise ApiError("rejected", self.ticket.cancelled, code="SQLITE_INTERRUPT")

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
        """Whether the call may be sent again even if rqlited has already received it. That is safe
        if it only reads, or if it takes effect only once."""
        return not self.writes or self.once or self.idempotency_key != ""

    @property
    def may_be_forwarded(self) -> bool:
        """Whether this node may forward the call: it came directly from a client, or this node is
        to relay it."""
        return self.relay or not self.caller.forwarded

    @property
    def too_late(self) -> str:
        return f"the request did not end within {self.timeout_s:g} s"

    def with_headers(self, headers: ByName) -> Call:
        """Return this call with what its headers ``X-Torpor-Create`` and ``X-Torpor-Schema``
        require. Raises :class:`ApiError` if one is malformed."""
        call = self
        if (create := headers.get(CREATE)) is not None:
            if create != b"never":
                raise ApiError("bad-request", "X-Torpor-Create must be never, or be left out")
            call = msgspec.structs.replace(call, never_creates=True)
        if (schema := headers.get(SCHEMA)) is None:
            return call
        if schema == b"any":
            return msgspec.structs.replace(call, migrates=False)
        if not _SCHEMA.fullmatch(schema):
            detail = "X-Torpor-Schema must be the number of a migration, such as 7, or any"
            raise ApiError("bad-request", detail)
        return msgspec.structs.replace(call, schema=int(schema))


def checked(call: Call, name: str) -> str:
    """Return the database name if it is valid (R3) and the caller's key opens it (R24), and
    charge the request to its rate and its share, once. This precedes any other use of the name, so
    an error does not reveal whether the database exists. Raises :class:`ApiError`."""
    if not call.caller.opens(_valid(call.caller.app, name)):
        raise ApiError(
            "forbidden",
            f"this key opens {call.caller.databases!r}, and not {name!r}: use a key or token for "
            "that database",
        )
    if call.caller.charge is not None and name not in call.named:
        call.caller.charge(name)
    call.named.add(name)
    if not (ticket := call.ticket).database:
        ticket.database = name
        if ticket.readmit is not None and name != ticket.tenant[1]:
            ticket.readmit(ticket, name)
    return name


@lru_cache(4096)
def _valid(app: str, name: str) -> str:
    try:
        return DatabaseName(app, name).name
    except InvalidName as error:
        raise ApiError("invalid-name", str(error)) from None
