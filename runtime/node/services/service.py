"""The interface between the node and its features.

A feature is a list of services, which its ``feature.py`` builds. The node knows nothing else about
it. It runs each service in the background, shows its problems in the status, and calls it when a
database is erased. A service answers an operation with a method that :func:`handles` marks.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Concatenate, Final, Generic, ParamSpec, TypeVar

import attrs
from msgspec import Struct

from protocol.report.advice import Finding
from protocol.wire.records import Record
from runtime.common.operations.declaration import A, Identity, Operation

_S = TypeVar("_S", bound="Service")
_P = ParamSpec("_P")
_R = TypeVar("_R")
_HANDLES: Final = "handles_operation"


@attrs.frozen
class Erased:
    """A dropped database of which nothing may remain."""

    app: str
    name: str
    incarnation: str


class Service:
    """A part of a feature. It overrides only the methods that concern it."""

    async def run(self) -> None:
        """Do the service's background work until cancelled. An exception ends the node."""

    async def flush(self) -> None:
        """Finish what must not be lost. The node calls this when it stops, after its last request
        and before it cancels :meth:`run`."""

    def problems(self) -> list[Finding]:
        """Return what is wrong on this node. The status of every node shows it."""
        return []

    def status_fields(self) -> Mapping[str, Any]:
        """Return the members that the service adds to the JSON of this node's status."""
        return {}

    async def cluster_status_fields(self) -> Mapping[str, Any]:
        """Return the members of the cluster's status for which the service queries other nodes."""
        return {}

    def metrics(self) -> Mapping[str, Any]:
        """Return values for :mod:`runtime.gateway.metrics_server.exposition`, by name."""
        return {}

    async def erase(self, erased: Erased) -> str:  # noqa: ARG002 (for the overrides)
        """Delete all that the service has of a database. Returns why that is not done yet, or an
        empty string. The call is repeated until it is done. May raise OSError."""
        return ""


@attrs.define
class Request:
    """What is known about one call of an operation, beside its arguments."""

    caller: Identity
    id: str = ""
    """The id of the HTTP request, or empty on the control socket."""
    sent_at: float = 0.0
    """When the request was sent, in seconds on this machine's monotonic clock, or 0 if that is
    unknown."""
    address: str = ""
    """The IP address of the HTTP client, or empty on the control socket."""
    idempotency_key: str = ""
    audited: dict[str, Any] = attrs.field(factory=dict[str, Any])
    """The arguments of the request's entry in the audit log. A handler may add to them."""
    resolved: Record | None = None
    is_abandoned: bool = False
    """The HTTP client has left, or its key is no longer valid. A handler that takes long to prepare
    a change checks this before it makes the change."""

    @property
    def record(self) -> Record:
        """The database of an operation whose access is ``database``."""
        assert self.resolved is not None
        return self.resolved


@attrs.frozen
class Page:
    """The result of a listing that may be continued."""

    rows: list[dict[str, Any]]
    cursor: str
    """The cursor of the next page, or an empty string if this is the last page."""


@attrs.frozen
class handles(Generic[A]):  # noqa: N801 (a decorator)
    """Marks the method of a service that runs ``operation``.

    The method gets the validated and authorized arguments, and also the :class:`Request` if it has
    a second parameter. It may be asynchronous. It returns the operation's result as a struct or in
    JSON's types, or raises :class:`~runtime.common.operations.declaration.Rejected`.
    """

    operation: Operation[A]

    def __call__(
        self, method: Callable[Concatenate[_S, A, _P], _R]
    ) -> Callable[Concatenate[_S, A, _P], _R]:
        setattr(method, _HANDLES, self.operation.name)
        return method


@attrs.frozen
class Handler:
    """The method of one service for one operation."""

    method: Callable[..., Any]

    async def __call__(self, given: Struct, request: Request) -> Any:
        if len(inspect.signature(self.method).parameters) == 2:
            result = self.method(given, request)
        else:
            result = self.method(given)
        return await result if inspect.isawaitable(result) else result


def handlers_of(service: Service) -> Iterator[tuple[str, Handler]]:
    """Yield the name of each operation that a service handles, with its handler."""
    for name, method in vars(type(service)).items():
        if operation := getattr(method, _HANDLES, None):
            yield operation, Handler(getattr(service, name))
