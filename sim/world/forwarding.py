"""Forwards queries to the gateway of the member whose rqlited leads.

A gateway tries the members in turn, the last known leader first, and repeats after a backoff. If
none responds as the leader for ``DETOUR_AFTER``, the followers are asked to relay the query,
because only the link to the leader may be broken. If none can, the follower with the lowest peer id
stands in, because the leader's rqlited may be healthy while its gateway is not.

A query makes at most two hops, and only between gateways that trust each other. It goes to
the next member only if it has not run; after a broken connection its outcome is unknown. If
it reaches a node without a replica, the worker requests the route once more.

A *route* is the list of a database's members that a gateway worker gets from its node.
"""

from __future__ import annotations

from typing import Final

from attrs import frozen

from protocol import effects
from sim import timings
from sim.rqlite.member import NO_ROWS
from sim.streams import between
from sim.world.gateway import Gateway
from sim.world.query import Query, Verdict
from sim.world.site import Site

Database = tuple[str, str]
CANNOT_SERVE: Final = ("not-a-member", "stopping")
"""The error codes with which a member's gateway rejects a query that it has not run, because it
cannot serve the database. The query then goes to the next member."""
UNREACHABLE: Final = "no gateway of a member can be reached"
NOT_LEADING: Final = "not-leading"
"""The error code with which a member's gateway rejects a query that it has admitted but cannot run,
because its rqlited is not the leader."""


class ForwardedQuery(Query):
    """The copy of a query that was sent to the gateway of ``member``, while ``original`` waits at
    the forwarding node. ``others`` are the peers to try next if this member does not run it."""

    __slots__ = ("member", "origin", "original", "others", "relays")

    def __init__(self, original: Query, origin: Hops, member: Site, others: list[str]) -> None:
        super().__init__(
            original.client,
            original.number,
            original.value,
            original.strong,
            original.lasts,
            original.begun,
            original.cold,
        )
        self.forwarded = True
        self.stand_in = original.stand_in
        self.followers = original.followers
        self.relays = original.relay
        """Whether this member is to forward the query to the leader. ``relay`` stays unset, so that
        the next member does not forward it again."""
        assert not (original.forwarded and self.relays), "a query is relayed twice"
        self.original = original
        self.origin = origin
        self.member = member
        self.others = others

    def end(self, verdict: Verdict, detail: str, rows: list[int], count: int) -> None:
        """Send the answer back to the gateway that forwarded the query. If the link is cut, the
        answer never arrives."""
        assert self.verdict is None, f"forwarded query {self.number} ended twice"
        self.verdict = verdict
        self.origin.back(self, verdict, detail, rows, count)


@frozen
class CachedRoute:
    """A cached route: the members that serve a database, and the time until which the entry is
    valid."""

    hops: tuple[effects.Hop, ...]
    until: int


class Hops:
    """The part of a gateway worker that forwards queries to other nodes' gateways, and caches the
    routes to them."""

    def __init__(self, worker: Gateway, machine: Site) -> None:
        self._worker = worker
        self._machine = machine
        self._schedule = machine.schedule
        self._rng = machine.streams["hops"]
        self._routes: dict[Database, CachedRoute] = {}
        """The cached routes of the databases that this node does not serve itself."""
        self._members: dict[Database, CachedRoute] = {}
        """The cached routes to the other members of databases that have a replica here. They are
        used for queries that have passed the local gate."""
        self._waiting: dict[Database, list[Query]] = {}
        """The queries that have passed the local gate, and wait for the node to report the other
        members."""
        self._leaders: dict[Database, str] = {}
        """Database → the peer that has last answered a query as its leader."""
        self._stand_ins: dict[Database, tuple[str, int]] = {}
        """Database → the follower that runs its queries in place of the leader, and until when."""
        self._relays: dict[Database, tuple[str, int]] = {}
        """Database → the follower that relays its queries to the leader, and until when."""
        self._avoided: dict[str, int] = {}
        """Peer → the time until which its gateway is tried after all others, because a query or a
        connection to it has failed."""
        self._in_flight: dict[Query, ForwardedQuery | None] = {}
        """Each query that is being forwarded → its counterpart at the other gateway, or None while
        the connection is not made yet."""

    @property
    def busy(self) -> bool:
        """Whether any query is being forwarded."""
        return bool(self._in_flight)

    def learn(self, database: Database, hops: tuple[effects.Hop, ...]) -> None:
        """Cache the members that serve a database, as the node has reported them."""
        self._routes[database] = CachedRoute(hops, self._schedule.now + timings.ROUTE_TTL)

    def take(self, query: Query) -> bool:
        """Forward a query if its route is cached. Returns False if the route must be requested from
        the node, or if the query has itself come from another gateway."""
        known = self._routes.get(query.database)
        if known is None or known.until <= self._schedule.now or query.forwarded:
            return False
        query.followers = ()
        query.at_member = False
        self._begin_round(query, known.hops)
        return True

    def search(self, query: Query, follows: bool) -> None:
        """Find the leader for a query that has passed the local gate but cannot run here.
        ``follows`` is true if the local member is a follower that could stand in for the leader."""
        if query.stand_in:
            self._round_over(query)
            return
        query.at_member = True
        query.followers = (self._machine.peer,) if follows else ()
        known = self._members.get(query.database)
        if known is not None and known.until > self._schedule.now:
            self._begin_round(query, known.hops)
            return
        if query.database not in self._waiting:
            self._worker.request_members(query.database)
        self._waiting.setdefault(query.database, []).append(query)
        self._schedule.after(timings.DETOUR_AFTER, self._worker.do, self._members_timed_out, query)
        if query.searching_since < 0:
            query.searching_since = self._schedule.now

    def learn_members(self, database: Database, hops: tuple[effects.Hop, ...]) -> None:
        """Cache the other live members that the node has reported, and forward the queries that
        have waited for them."""
        if hops:
            self._members[database] = CachedRoute(hops, self._schedule.now + timings.ROUTE_TTL)
        for query in self._waiting.pop(database):
            self._begin_round(query, hops)

    def _members_timed_out(self, query: Query) -> None:
        """Continue the search without other members, if the node has not reported them in time."""
        waiting = self._waiting.get(query.database, [])
        if query in waiting:
            waiting.remove(query)
            self._begin_round(query, ())

    def _begin_round(self, query: Query, hops: tuple[effects.Hop, ...]) -> None:
        """Begin one round of attempts to run a query. It goes to the cached stand-in or relay if
        there is one, and otherwise to the members in ``hops``, the last known leader first."""
        now = self._schedule.now
        avoided = self._avoided
        database = query.database
        if query.searching_since < 0:
            query.searching_since = now
        query.stand_in = query.relay = False
        peer, until = self._stand_ins.get(database, ("", 0))
        if until > now and not query.forwarded and (query.at_member or peer != self._machine.peer):
            self._stand_in(query, peer)
            return
        peer, until = self._relays.get(database, ("", 0))
        if until > now and not query.forwarded:
            query.relay = True
            self._try_peers(query, [peer])
            return
        leader = self._leaders.get(database)
        peers = [hop.peer for hop in hops]
        peers.sort(key=lambda peer: (avoided.get(peer, 0) > now, peer != leader))
        self._try_peers(query, peers)

    def _stand_in(self, query: Query, peer: str) -> None:
        """Let the follower ``peer``, which may be this node, run the query in place of the
        leader."""
        query.stand_in = True
        if peer == self._machine.peer:
            self._worker.submit(query)
        else:
            self._try_peers(query, [peer])

    def _round_over(self, query: Query, because: str = UNREACHABLE) -> None:
        """Continue after a round of attempts in which no member has run the query: ask followers to
        relay it, let a follower run it, or retry after a backoff. If none of these is possible, the
        query fails."""
        now = self._schedule.now
        database = query.database
        self._members.pop(database, None)
        relayed, query.relay = query.relay, False
        if query.forwarded:
            self._worker.reject(query, "problem", NOT_LEADING)
            return
        if relayed and self._relays.pop(database, None):
            pass  # the leader itself has not been tried in this round
        elif query.stand_in:
            query.stand_in = False
            self._stand_ins.pop(database, None)
        elif not query.followers and not query.at_member:
            self._reroute_or_fail(query, because)
            return
        elif query.followers and now >= query.searching_since + timings.DETOUR_AFTER:
            if not relayed and (relays := self._possible_relays(query)):
                query.relay = True
                self._try_peers(query, relays)
                return
            peer = min(query.followers)
            self._stand_ins[database] = (peer, now + timings.STAND_IN_TTL)
            self._stand_in(query, peer)
            return
        if not self._worker.retry(query, query.searching_since + timings.LEADER_TIMEOUT):
            self._worker.reject(query, "problem", "unavailable: no member leads")

    def _possible_relays(self, query: Query) -> list[str]:
        return [peer for peer in query.followers if peer != self._machine.peer]

    def _try_peers(self, query: Query, peers: list[str], because: str = UNREACHABLE) -> None:
        """Connect to the gateway of the first of these peers. If the connection fails, nothing was
        sent, so it is safe to try the next peer."""
        if not peers:
            self._round_over(query, because)
            return
        self._in_flight[query] = None
        self._worker.arm_timeout(query)
        member = self._machine.sites[peers[0]]
        latency = between(self._rng, timings.HOP)
        if not self._linked(member) or member.host.gateway_closed:
            self._schedule.after(
                timings.HOP_CONNECT, self._worker.do, self._connect_failed, query, peers
            )
            return
        config = self._machine.settings.config
        accepting = [worker for worker in member.accepting if config.fingerprint in worker.trusted]
        if not accepting:
            self._schedule.after(2 * latency, self._worker.do, self._connect_failed, query, peers)
            return
        worker = accepting[between(self._rng, (0, len(accepting) - 1))]
        forwarded = self._in_flight[query] = ForwardedQuery(query, self, member, peers[1:])
        self._schedule.after(latency, self._arrive, forwarded, worker)

    def _connect_failed(self, query: Query, peers: list[str]) -> None:
        self._avoid(peers[0])
        # A query that is no longer listed has timed out meanwhile.
        if query in self._in_flight:
            del self._in_flight[query]
            self._try_peers(query, peers[1:])

    def _avoid(self, peer: str) -> None:
        self._avoided[peer] = self._schedule.now + timings.HOP_AVOID

    def _arrive(self, forwarded: ForwardedQuery, worker: Gateway) -> None:
        if not self._linked(forwarded.member):
            # The query is lost, so the gateway that sent it waits until the query times out.
            return
        if worker.alive:
            worker.receive(forwarded)
        else:
            forwarded.end("unknown", "the member's gateway died", NO_ROWS, 0)

    def _linked(self, member: Site) -> bool:
        return self._machine.world.groups.connected(self._machine.host, member.host)

    def _reroute_or_fail(self, query: Query, because: str) -> None:
        """Handle a query that every member on its route has rejected, or that has reached none. The
        first time, request a new route from the node. The second time, fail the query."""
        self._routes.pop(query.database, None)
        if query.rerouted or self._schedule.now >= query.begun + timings.QUERY_TIMEOUT:
            self._worker.reject(query, "problem", f"unavailable: {because}")
        else:
            query.rerouted = True
            self._worker.submit(query)

    def back(
        self, forwarded: ForwardedQuery, verdict: Verdict, detail: str, rows: list[int], count: int
    ) -> None:
        """Carry the answer of a member's gateway back to this worker, unless the link is cut."""
        if self._linked(forwarded.member):
            latency = between(self._rng, timings.HOP)
            self._schedule.after(
                latency, self._worker.do, self._answered, forwarded, verdict, detail, rows, count
            )

    def _answered(
        self, forwarded: ForwardedQuery, verdict: Verdict, detail: str, rows: list[int], count: int
    ) -> None:
        query = forwarded.original
        if self._in_flight.get(query) is not forwarded:
            # The query has timed out meanwhile.
            return
        del self._in_flight[query]
        query.sealed = forwarded.sealed
        query.incarnation = forwarded.incarnation
        query.generation = forwarded.generation
        peer = forwarded.member.name
        if detail == NOT_LEADING:
            query.followers += (peer,)
            self._try_peers(query, forwarded.others)
        elif verdict == "problem" and detail.startswith(CANNOT_SERVE):
            self._avoid(peer)
            self._try_peers(query, forwarded.others, detail)
        else:
            if verdict != "ok":
                self._routes.pop(query.database, None)
                self._avoid(peer)
            elif query.relay:
                now = self._schedule.now
                relay, until = self._relays.get(query.database, ("", 0))
                if relay != peer or until <= now:
                    self._relays[query.database] = peer, now + timings.RELAY_TTL
            elif not query.stand_in:
                self._leaders[query.database] = peer
                self._avoided.pop(peer, None)
            self._schedule.after(
                between(self._rng, timings.TO_GATEWAY), query.end, verdict, detail, rows, count
            )

    def expire(self, oldest: int) -> None:
        """Time out the forwarded queries that began at or before the time ``oldest``, and set the
        worker's timer again for the others."""
        for query in list(self._in_flight):
            if query.begun > oldest:
                self._worker.arm_timeout(query)
            else:
                del self._in_flight[query]
                self._worker.reject(query, "timeout", "the member did not answer in time")

    def die(self) -> list[Query]:
        """Forget all queries, because the worker has exited. Returns those that were forwarded or
        waited for a route, which will get no response."""
        unanswered = [
            *self._in_flight,
            *(query for queries in self._waiting.values() for query in queries),
        ]
        self._waiting.clear()
        self._in_flight.clear()
        return unanswered
