"""Forwards a call that this node cannot serve to a member's gateway, which is called a *hop*.

- A call goes only to a gateway whose certificate its node has signed. It arrives on a separate
  port, so it is not forwarded again, except once by a relay.
- A write is never sent twice without an idempotency key, because it may have committed when the
  connection broke. It moves on to the next gateway only if it certainly had no effect.
- A gateway that has failed is tried last for some seconds. Otherwise every call would wait for a
  dead machine, or for the one member that cannot start its replica.

The caller gets the member's result or error unchanged. Both nodes log the same request id.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable, Container, Iterable, Sequence
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from protocol.workers import Hop
from runtime.common.requests.calls import Call
from runtime.common.requests.problems import ApiError, Retry
from runtime.common.sql.work import Work
from runtime.common.trust.tls import fingerprint_of
from runtime.gateway.database.upstream.connection import Broken, NotSent
from runtime.gateway.routing.link import Abandoned, Link, interrupted

AVOID_S: Final = 15.0
"""For how long a gateway that has failed is tried only after all others. If its machine is dead,
the node has missed its heartbeats by then, and puts it last in each route anyway."""
CONNECT_S: Final = 2.0
"""The timeout for connecting to another gateway and receiving its greeting, which normally takes
some milliseconds."""
UNREACHED_S: Final = 1.3
"""A machine that sends no TCP acknowledgement for this long counts as down. The remote kernel
acknowledges however busy its gateway is, and the local kernel measures the time however busy this
worker is. It checks the timeout only when it retransmits: after 0.2, 0.6, 1.4 and 3 s, or later on
a slow network."""
NO_REPLICA: Final = "?"
"""Takes the place of the database's incarnation (its id) when a node without an awake replica
forwards a call that can be repeated. Such a node does not see the database's elections. So it stops
waiting for the call when the receiver becomes degraded, instead of when the leader changes."""
_NOT_ENTERED: Final = ("not-a-member", "not-leading", "stopping")
"""The error types with which a member's gateway rejects a call that may safely be sent to another
member."""
_MEMBER_IS_HEALTHY: Final = ("may-have-committed", "not-leading", "query-timeout", "busy")
"""The error types that do not show a fault of the member. After any other error with a 5xx status,
its gateway is tried last for :data:`AVOID_S`."""


class Forwarding:
    """The links of one worker to other gateways.

    Args:
        context: The TLS context for outgoing connections, or None if this node has no certificate.
        clock: Returns monotonic seconds.
    """

    def __init__(self, context: ssl.SSLContext | None, clock: Callable[[], float]) -> None:
        self._context = context
        self._clock = clock
        self._links: dict[Hop, Link] = {}
        self._avoided: dict[Hop, float] = {}

    async def send(
        self, hops: Sequence[Hop], call: Call, work: Work, incarnation: str = ""
    ) -> tuple[Hop, Any]:
        """Send a call to the first of ``hops`` that serves it. Returns that hop and the result. If
        ``incarnation`` is given, a later :meth:`abandon` of it ends the wait.

        Raises :class:`ApiError`, or :class:`Retry` if the call may be sent elsewhere."""
        errors: list[ApiError] = []
        unreached: list[str] = []
        for hop in self.best_first(hops):
            link = self.link(hop)
            try:
                return hop, await link.submit(call, work, incarnation)
            except NotSent as error:
                self.avoid(hop)
                unreached.append(f"{hop.peer} at {hop.gateway}: {error}")
            except Abandoned as error:
                call.doubt.exists = call.writes
                raise Retry(ApiError("not-leading", str(error))) from None
            except (Broken, TimeoutError) as error:
                self.avoid(hop)
                errors.append(interrupted(call, link, error))
                break
            except ApiError as problem:
                # A write is usually in doubt because the leader has died, not this member.
                if problem.status >= 500 and problem.type not in _MEMBER_IS_HEALTHY:
                    self.avoid(hop)
                if problem.type not in _NOT_ENTERED:
                    raise
                call.doubt.exists = call.doubt.exists or problem.may_have_committed
                errors.append(problem)
                if problem.type == "not-leading":
                    # The member has responded, so stop avoiding it. An avoided member is never
                    # asked to relay.
                    self._avoided.pop(hop, None)
                    call = replace(call, awake=True)
        if unreached:
            errors.append(
                ApiError("unavailable", f"no member can be reached: {'; '.join(unreached)}")
            )
        raise Retry(most_useful(errors))

    def abandon(self, incarnation: str) -> None:
        """Stop waiting for the calls that were sent with this incarnation. The database has a new
        leader, and the old one may never respond."""
        for link in self._links.values():
            link.abandon(incarnation)

    def abandon_at(self, peers: Container[str]) -> None:
        """Stop waiting for the calls that were forwarded to these degraded nodes, for databases of
        which this node has no awake replica (:data:`NO_REPLICA`)."""
        for hop, link in self._links.items():
            if hop.peer in peers:
                link.abandon(NO_REPLICA)

    def link(self, hop: Hop) -> Link:
        """Return the link to this gateway, and open one if necessary. It may still be
        connecting."""
        link = self._links.get(hop)
        if link is None or not link.usable:
            connect = partial(self._connect, hop)
            link = self._links[hop] = Link("the member's gateway", connect, CONNECT_S, pings=True)
        return link

    async def _connect(self, hop: Hop, link: Link) -> None:
        if self._context is None:
            raise NotSent("this node has no certificate")
        host, _, port = hop.gateway.rpartition(":")
        host = host.strip("[]")
        transport, _ = await asyncio.get_running_loop().create_connection(
            lambda: link, host, int(port), ssl=self._context, server_hostname=host
        )
        if fingerprint_of(transport.get_extra_info("ssl_object")) != hop.fingerprint:
            raise NotSent("its certificate is not the one that its node has signed")
        transport.get_extra_info("socket").setsockopt(
            socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(UNREACHED_S * 1000)
        )

    def best_first(self, hops: Sequence[Hop]) -> Sequence[Hop]:
        """Return the gateways in the order in which to try them. Those that have failed recently
        come last, with the most recent failure at the very end."""
        if len(hops) == 1:
            return hops
        return sorted(hops, key=lambda hop: self._avoided[hop] if self.avoids(hop) else 0.0)

    def avoid(self, hop: Hop) -> None:
        """Note that this gateway has failed, so that it is tried after all others for the next
        :data:`AVOID_S` seconds."""
        self._avoided[hop] = self._clock() + AVOID_S

    def avoids(self, hop: Hop) -> bool:
        return self._avoided.get(hop, 0.0) > self._clock()

    def keep(self, fingerprints: Iterable[bytes]) -> None:
        """Close the links to all gateways whose certificates do not have one of these
        ``fingerprints``. Each link closes after its last result."""
        trusted = set(fingerprints)
        for hop in [hop for hop in self._links if hop.fingerprint not in trusted]:
            self._links.pop(hop).retire()
            self._avoided.pop(hop, None)


def most_useful(errors: Sequence[ApiError]) -> ApiError:
    """Choose which of several members' errors to report. A follower's ``not-leading`` is preferred,
    because it shows that the database is running. Otherwise the last error is chosen."""
    return next((error for error in errors if error.type == "not-leading"), errors[-1])
