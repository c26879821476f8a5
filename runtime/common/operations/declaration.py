"""How an operation is declared, and who may call it (R70).

An operation is a request that the node itself answers, such as a fork or the creation of a key.
Each feature declares its own in one file of this folder, and
:mod:`runtime.common.operations.registry` collects them. The HTTP endpoint, its OpenAPI description,
the request on the control socket and the entry in the audit log all derive from that one
:class:`Operation`. The method that runs it is marked with
:func:`runtime.node.services.service.handles`.

Gateway workers load all declarations, so those import only this module.
The docstrings of arguments and results appear in the OpenAPI document.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Any, Final, Generic, Literal, TypeVar

import msgspec
from msgspec import Meta, Struct

PREFIX: Final = "/v1/admin/"
LOCAL: Final = "local"
"""The key id of whoever can open a node's control socket."""
PAGE: Final = 250
"""The most names or entries in one response of a listing."""
COPY_S: Final = 3600.0
"""The timeout of an operation that may copy whole databases, in seconds."""

A = TypeVar("A", bound=Struct)

Text = Annotated[str, Meta(max_length=128)]
Count = Annotated[int, Meta(ge=1, lt=2**62)]
KeyScope = Literal["read", "write", "admin", "operator"]
RowLimit = Annotated[
    int,
    Meta(
        ge=0,
        lt=2**31,
        description="The most rows that one transaction may change, or 0 for no limit. A limit "
        "needs the scope write, and also forbids changes of the schema.",
    ),
]
Name = Annotated[
    str,
    Meta(
        extra_json_schema={
            "description": "A database: lower-case letters, digits, - and _, a letter or digit at "
            "both ends.",
            "pattern": "^[a-z0-9]([a-z0-9_-]*[a-z0-9])?$",
            "examples": ["users"],
        }
    ),
]
"""This only describes a name. :mod:`runtime.common.requests.calls` checks it."""
Integer = Annotated[int, Meta(ge=-(2**63), le=2**63 - 1)]


class Typed(Struct, frozen=True, gc=False, forbid_unknown_fields=True):
    """Bytes as ``base64``. In an argument also an infinite number, as ``real``."""

    base64: bytes | msgspec.UnsetType = msgspec.UNSET
    real: Literal["Infinity", "-Infinity"] | msgspec.UnsetType = msgspec.UNSET

    def __post_init__(self) -> None:
        if (self.base64 is msgspec.UNSET) == (self.real is msgspec.UNSET):
            raise ValueError("an argument that is an object must have either base64 or real")


Argument = None | bool | Integer | float | str | Typed
BigIntegers = Literal["number", "text"]


class Rejected(Exception):
    """The request cannot be done. The text is one line that names the cause. ``problem`` is its
    type in :mod:`runtime.common.requests.problems`, and ``limit`` names the limit of
    ``too-large``."""

    def __init__(self, detail: str, problem: str = "rejected", *, limit: str = "") -> None:
        super().__init__(detail)
        self.problem = problem
        self.limit = limit


# The arguments and results that several features use.


class Arguments(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """No arguments."""


class OfApp(Arguments, frozen=True, kw_only=True):
    """`app` defaults to the key's application. For an operator it defaults to all."""

    app: Text = ""


class OneDatabase(OfApp, frozen=True, kw_only=True):
    """A database. `app` defaults to the key's application. `incarnation` chooses one of two
    databases that have the same name after a split."""

    name: Text
    incarnation: Text = ""


class Named(Struct, frozen=True, forbid_unknown_fields=True):
    """The name of a database."""

    database: Name


class Target(Struct, frozen=True):
    """What a gateway adds to the arguments of an operation whose access is ``database``."""

    app: Text
    incarnation: Text = ""
    """The database that has the name, by the directory's answer to the gateway."""
    idempotency_key: Text = ""


class Identity(Struct, frozen=True):
    """The caller. `key`: its id. `app` is empty for an operator."""

    key: str
    app: str
    scope: KeyScope
    databases: str = "*"


class Changed(Struct, frozen=True):
    """It is done, or has begun. `detail` says which, for people."""

    detail: str


class RowCounts(Struct, frozen=True):
    """How many rows of a table were changed, also by triggers and foreign keys."""

    inserted: int
    updated: int
    deleted: int


OPERATOR: Final = Identity(LOCAL, "", "operator")
"""The caller on the control socket."""


class Operation(Struct, Generic[A], frozen=True, kw_only=True):
    """The declaration of an operation whose arguments have the type ``A``."""

    name: str
    """The operation's name on the control socket and in the audit log."""
    access: Literal["any", "admin", "operator", "database", "node"]
    """Who may call it.

    - ``any``: every valid key or token.
    - ``admin``: an operator, or the admin key of the application that ``takes`` names, which must
      be an :class:`OfApp`.
    - ``operator``: only an operator.
    - ``database``: a key of the operation's ``scope`` that opens the database that ``takes`` names,
      which must be a :class:`Named`. The gateway checks this, and its endpoint is below
      ``/v1/database/``.
    - ``node``: only the control socket, and the node's own workers.
    """
    scope: KeyScope = "admin"
    """The least scope of a key or token, if ``access`` is ``database``."""
    takes: type[A]
    gives: type | None = None
    """The type of the result. An operator gets further members, which may change between
    releases."""
    many: bool = False
    """The result is a list of ``gives``. Over HTTP it is ``items``, beside ``next_cursor``."""
    changes: bool = False
    """Whether the operation changes something. If so, it is audited and is a POST. Otherwise it is
    a GET."""
    reveals_data: bool = False
    """Whether the operation returns tenants' data and changes nothing. If so, it is audited as an
    access."""
    timeout_s: float = 30.0
    """The node gives up after this time. For access ``database``, the client's request is also
    bounded by ``gateway.transfer_timeout``."""

    # The endpoint.

    path: str = ""
    """The path below :data:`PREFIX`, or below ``/v1/database/``. Empty if there is no endpoint."""
    summary: str = ""
    example: dict[str, Any] = {}
    """Arguments for ``/docs``, where the examples must work in the order of their declarations."""
    problems: tuple[str, ...] = ()
    """The types of :mod:`runtime.common.requests.problems` that it has beside those of all
    operations."""
    body_bytes: int = 16 << 10
    keyed: bool = False
    """Whether it takes an ``Idempotency-Key``."""
    heavy: bool = False
    """Whether it takes one of the few slots that a worker has for reading history."""
    waits: bool = False
    """Whether it is a long poll. It then waits beside others of its kind, and does not count as a
    use of a database."""

    # Functions of the arguments.

    audited: Callable[[A], dict[str, Any]] | None = msgspec.to_builtins
    """Returns what the audit log stores of the arguments. With None there is no entry, because the
    gateway has audited the request of which this operation is a step."""
    needs_operator: Callable[[A], bool] | None = None
    """Returns whether these arguments reach beyond one application, so that its admin key is not
    enough."""
    creates: Callable[[A], str] | None = None
    """Returns the name of the database that the operation creates. The caller then needs what
    ``/v1/database/create`` needs for that name, in place of the scope admin."""

    @property
    def method(self) -> Literal["GET", "POST"]:
        return "POST" if self.changes else "GET"


def authorized(operation: Operation[A], caller: Identity, arguments: A) -> A:
    """Return the arguments, confined to the caller's application unless it is an operator.

    Raises:
        Rejected: ``forbidden``.
    """
    if operation.access == "node" and caller.key != LOCAL:
        raise Rejected(f"{operation.name} works only on a node", "forbidden")
    if caller.scope == "operator" or operation.access in ("any", "database"):
        return arguments
    of_cluster = operation.needs_operator is not None and operation.needs_operator(arguments)
    if operation.access != "admin" or of_cluster or not isinstance(arguments, OfApp):
        raise Rejected(
            f"this needs an operator key, but the key {caller.key} has the scope {caller.scope} in "
            f"{caller.app}: on a node, run `torpor key create --scope operator`",
            "forbidden",
        )
    # A token would otherwise turn itself into a key that neither expires nor is revoked with it.
    if caller.scope != "admin" or caller.databases != "*" or not _is_api_key(caller):
        raise Rejected(
            "this needs an API key of scope admin that opens all databases of its application",
            "forbidden",
        )
    if arguments.app not in ("", caller.app):
        raise Rejected(
            f"this key is of the application {caller.app}, and the request is for "
            f"{arguments.app!r}",
            "forbidden",
        )
    return msgspec.structs.replace(arguments, app=caller.app)


def _is_api_key(caller: Identity) -> bool:
    return len(caller.key) == 8 and set(caller.key) <= set("0123456789abcdef")
