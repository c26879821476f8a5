"""The interface between the node and its features.

A feature is a list of services, which its ``feature.py`` builds. The node knows nothing else about
it. It runs each service in the background, shows its problems in the status, and calls it when a
database is erased. A service answers an operation with a method that :func:`handles` marks.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Concatenate, Final

import attrs
import trio
from msgspec import Struct

from protocol.report.advice import Finding
from protocol.wire.records import Record
from runtime.common.operations.declaration import Identity, Operation, Rejected

_HANDLES: Final = "handles_operation"


@attrs.frozen
class Erased:
    """Identifies a dropped database that is being erased: every service must delete all that it has
    stored about it."""

    app: str
    name: str
    incarnation: str


class Service:
    """The base class of the objects that a feature adds to the node. A subclass overrides only the
    methods that it needs."""

    async def run(self) -> None:
        """Do the service's background work until cancelled. An exception ends the node."""

    async def flush(self) -> None:
        """Complete the pending work that must not be lost when the node stops. The node calls this
        after its last request, and before it cancels :meth:`run`."""

    def problems(self) -> list[Finding]:
        """Return the problems that this service sees on this node. They appear in the cluster's
        status, whichever node is asked for it."""
        return []

    def status_fields(self) -> Mapping[str, Any]:
        """Return the fields that this service adds to the JSON object of this node's status."""
        return {}

    async def cluster_status_fields(self) -> Mapping[str, Any]:
        """Return the fields that this service adds to the JSON object of the cluster's status.
        Unlike :meth:`status_fields`, this may query other nodes."""
        return {}

    def metrics(self) -> Mapping[str, Any]:
        """Return the current values of this service's metrics, by name.
        :mod:`runtime.gateway.metrics_server.exposition` formats them for Prometheus."""
        return {}

    async def erase(self, erased: Erased) -> str:  # noqa: ARG002 (for the overrides)
        """Delete all that this service has stored about a database. Returns an empty string when
        that is done, or else the reason why it is not, in which case the node calls it again later.
        May raise OSError."""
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
    expires: int = 0
    """When the caller's key or token expires, in Unix seconds, or 0 if it never does."""
    audited_claims: tuple[tuple[str, str], ...] = ()
    """See :attr:`runtime.common.requests.calls.Caller.audited_claims`."""
    audited: dict[str, Any] = attrs.field(factory=dict[str, Any])
    """The arguments of the request's entry in the audit log. A handler may add to them."""
    resolved: Record | None = None
    """The record of the database that the request names, once it has been looked up."""
    is_abandoned: bool = False
    """Whether the client has disconnected, or its key is no longer valid. A handler that takes long
    to prepare a change checks this before it makes the change."""
    _wanted: trio.CancelScope | None = None

    def abandon(self) -> None:
        self.is_abandoned = True
        if self._wanted is not None:
            self._wanted.cancel()

    @contextmanager
    def while_wanted(self) -> Generator[None]:
        """Cancel the enclosed block, which must change nothing, and raise :class:`Rejected`, if the
        request is abandoned."""
        with trio.CancelScope() as self._wanted:
            if self.is_abandoned:
                self._wanted.cancel()
            yield
        if self.is_abandoned:
            raise Rejected("the client has left or its key is no longer valid: nothing was changed")

    @property
    def record(self) -> Record:
        """The record of the database that the request names. Only an operation that is declared
        with the access ``database`` has one."""
        assert self.resolved is not None
        return self.resolved


@attrs.frozen
class Page:
    """One page of the result of an operation that lists things."""

    rows: list[dict[str, Any]]
    cursor: str
    """The cursor of the next page, or an empty string if this is the last page."""


@attrs.frozen
class handles[A: Struct]:  # noqa: N801 (a decorator)
    """Marks the method of a service that runs ``operation``.

    The method gets the validated and authorized arguments, and also the :class:`Request` if it has
    a second parameter. It may be asynchronous. It returns the operation's result as a struct or in
    JSON's types, or raises :class:`~runtime.common.operations.declaration.Rejected`.
    """

    operation: Operation[A]

    def __call__[S: Service, **P, R](
        self, method: Callable[Concatenate[S, A, P], R]
    ) -> Callable[Concatenate[S, A, P], R]:
        setattr(method, _HANDLES, self.operation.name)
        return method


@attrs.frozen
class Handler:
    """Wraps the method of a service that runs one operation, so that it can be called in the same
    way whether or not it is asynchronous or takes the :class:`Request`."""

    method: Callable[..., Any]

    async def __call__(self, arguments: Struct, request: Request) -> Any:
        if len(inspect.signature(self.method).parameters) == 2:
            result = self.method(arguments, request)
        else:
            result = self.method(arguments)
        return await result if inspect.isawaitable(result) else result


def handlers_of(service: Service) -> Iterator[tuple[str, Handler]]:
    """Yield the name of each operation that a service handles, with its handler."""
    for name, method in vars(type(service)).items():
        if operation := getattr(method, _HANDLES, None):
            yield operation, Handler(getattr(service, name))
