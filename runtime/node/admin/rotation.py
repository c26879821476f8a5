"""Rotates the cluster secret while the cluster serves (``torpor secret rotate``).

The node that gets the command only adds a secret to its keyring. Everything else follows from the
keyring, on every node, so a rotation needs no coordinator and outlives any restart:

- A node exchanges keyrings with each connected peer that is entitled to the current secret (P77).
- Its gateway stops trusting the gateways of all other peers. It gets a new token key only if the
  operator has chosen to end the tokens.
- Each rqlited that has started with an older secret is restarted, with all members of its database.
  Their gates hold new queries back before that, so no query is cut off.

The *keyring* holds the cluster's secrets. A peer is *entitled* to the current secret if it is not
retired, and either has that secret or was listed by the rotation that made it. The *holders* are
the nodes that are known to have it. The *coordinator* among some nodes is the live one with the
lowest peer id.

See ``specs/design/security.md#rotating-the-secret``.
"""

from __future__ import annotations

import secrets
import time
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final

import msgspec
import structlog
import trio

from protocol import limits
from protocol.cluster.known_nodes import majority
from protocol.report.advice import Finding
from protocol.workers import TrustGateways
from runtime.common.machine import clock, state_files, threads, timeouts
from runtime.common.operations import admin as operations
from runtime.common.operations.declaration import Rejected
from runtime.common.trust.credentials import Credentials, TokenKey
from runtime.common.trust.tokens import signing_key
from runtime.node.network import identity
from runtime.node.network.cluster_ca import ca_key
from runtime.node.network.keyring import Keyring, Secret
from runtime.node.network.network import PeerRejected, PeerUnreachable
from runtime.node.network.peer_query import WITHIN, PeerQuery
from runtime.node.rqlited.running import Run
from runtime.node.rqlited.supervisor import Supervisor
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Service, handles
from runtime.node.workers.workers import GatewayHost
from torpor.node_names import with_names

FILE: Final = "rotation.json"
DRAIN_S: Final = 1.5
"""Before a database is restarted for a new secret, its new queries are held back. This is how many
seconds the restart then waits for the running queries and transactions to end."""
HOLD_S: Final = 6.0
"""The most seconds for which a database's new queries are held back before its restart. The hold
then ends by itself, in case the node that began it has died. A held query is willing to wait longer
than this."""
RETRY_S: Final = 5.0
"""Seconds before a database's restart is tried again, after its queries did not end in time."""
FORCE_AFTER_S: Final = 60.0
"""Seconds after which a database is restarted with the new secret even though its queries or
transactions have not ended. Otherwise one client could keep the old secret valid for ever."""
_EXCHANGE: Final = "secret"
_EXCHANGE_S: Final = 5.0
_POLL_S: Final = 1.0
_STOP_S: Final = limits.KILL_GRACE / limits.SECOND
_STARTED_S: Final = 10.0
"""The most seconds to wait for a restarted database to start, before the next one is restarted."""
_AT_ONCE: Final = 2
"""How many databases one node restarts at the same time."""
_TOKENS_KEPT: Final = (
    "tenants' tokens stay valid, so whoever had the older secret can still forge one. If that "
    "machine was stolen or broken into, make a rotation that ends the tokens"
)
_PERMANENT_WARNINGS: Final = (
    (
        "a retired machine keeps the data on its disk, the history secret, and the key of the "
        "cluster's certificate authority. With that key it can pose as a gateway to clients that "
        "trust it, so take its address out of DNS and of their lists."
    ),
)
"""The warnings about what a retired machine keeps despite any rotation."""

log = structlog.stdlib.get_logger("node")


class _Report(msgspec.Struct):
    """The message with which two nodes exchange the cluster's secrets, and what they know of who
    has the current one. ``rotations`` has the secrets, and is empty if the recipient may not have
    them."""

    secret: str = ""
    """The id of the sender's current secret, to which ``holders`` and ``trusted`` refer."""
    holders: frozenset[str] = frozenset()
    trusted: frozenset[str] = frozenset()
    """The nodes that received the secret while no retired machine had it. They cannot be such a
    machine under a new peer id, so the next rotation includes them without ``--trust``."""
    known: frozenset[str] = frozenset()
    retired: frozenset[str] = frozenset()
    stale: frozenset[str] = frozenset()
    """The incarnations whose rqlited still runs with an older secret on the sender."""
    rotations: tuple[Secret, ...] = ()


def credentials(keyring: Keyring) -> Credentials:
    """Return the keys on which the cluster's clients depend: that of its certificate authority, and
    those that sign tokens. Each rotation that ends tokens adds a signing key, and gives the older
    ones an expiry."""
    founding = keyring.founding
    first = keyring.inherited or Credentials(
        identity.cluster_id(founding), ca_key(founding), (TokenKey("", signing_key(founding)),)
    )
    keys = first.token_keys
    for secret in keyring.rotations:
        if secret.tokens_until:
            ending = (key.ending(secret.tokens_until) for key in keys)
            keys = (*ending, TokenKey(secret.id, signing_key(secret.key)))
    return Credentials(first.ca_cluster, first.ca_key, keys)


class Rotation(Service):
    """Does this node's part of a rotation of the cluster secret: it passes the new secret to other
    nodes, and restarts the databases that use an older one. ``halt`` stops this node if its peers
    have excluded it."""

    def __init__(
        self,
        node: LocalNode,
        keyring: Keyring,
        supervisor: Supervisor,
        gateway: GatewayHost,
        halt: Callable[[str], None],
    ) -> None:
        state = node.state
        network = node.network
        data_dir = node.data_dir
        self._node = node
        self._state = state
        self._me = node.peer
        self._data_dir = data_dir
        self._keyring = keyring
        self._network = network
        self.credentials = credentials(keyring)
        self._supervisor = supervisor
        self._gateway = gateway
        self._halt = halt
        self._file = state_files.Durable(data_dir / FILE)
        self._saved = state_files.read(self._file.path, _Report)
        self._trusted = {self._me, *keyring.current.members}
        keyring.holders.add(self._me)
        self._learn_holders(self._me, self._saved)
        self._last_sent: dict[str, tuple[tuple[Secret, ...], frozenset[str]]] = {}
        """Peer → the rotations and holders that were last sent to it."""
        self._stale: dict[str, frozenset[str]] = {}
        """By peer id, the incarnations that run with an older secret there, as it last reported."""
        self._failed_drains: dict[str, tuple[float, float]] = {}
        """By incarnation, the times (trio's clock) of the first and the last attempt at a restart
        that failed because the database's queries could not be drained."""
        self._gateways: tuple[bytes, ...] = ()
        self._storing = trio.Lock()
        self._changed = trio.Event()
        keyring.retired = lambda: state.retired
        keyring.on_greeted = self._on_greeted
        keyring.on_excluded = self._on_excluded
        network.serve(_EXCHANGE, self._on_exchange)
        self._hold = PeerQuery(network, self._me, "hold replica", bool, self._on_hold)
        self._release = PeerQuery(network, self._me, "release replica", bool, self._on_release)
        self._restart = PeerQuery(network, self._me, "restart replica", bool, self._on_restart)

    # The operator's commands.

    @handles(operations.ROTATE_SECRET)
    async def rotate(self, arguments: operations.RotateSecret) -> operations.Rotation:
        """Make a new secret, and pass it to the live nodes. Raises :class:`Rejected`, with nothing
        changed."""
        state = self._state
        trust = {*map(self._node.peer_named, arguments.trust)}
        reports = [*(await self._exchange(self._node.live())).values(), self._report()]
        if state.syncing or len(reports) < majority(len(state.known)):
            raise Rejected(
                f"the secret is not rotated: {len(reports)} of {len(state.known)} nodes respond, "
                "and the others may know of a retirement; start them, or retire them",
            )
        retired = state.retired.union(*(report.retired for report in reports))
        members = set(state.known).union(*(report.known for report in reports)) - retired
        if doubtful := members - self._trusted - trust:
            raise Rejected(
                f"the secret is not rotated: {self._names(doubtful)} may have joined with a secret "
                "that a retired machine has. Retire each that is not yours, and then "
                "repeat this and trust each that is"
            )
        secret = Secret(
            self._keyring.current.number + 1,
            secrets.token_bytes(32),
            0 if arguments.end_tokens is None else int(clock.now() + arguments.end_tokens),
            tuple(sorted(members)),
            tuple(sorted(retired)),
        )
        try:
            await self._merge((secret,))
        except OSError as error:
            detail = f"the secret cannot be stored on this node: {error.strerror}"
            raise Rejected(detail, "storage-failed") from None
        await self._exchange(self._node.live())
        return self._progress()

    async def cluster_status_fields(self) -> dict[str, Any]:
        await self._exchange(self._node.live(), timeout_s=WITHIN)
        return {"secret": msgspec.to_builtins(self._progress())}

    def _progress(self) -> operations.Rotation:
        """Return the progress of the latest rotation, according to the last reports of the live
        nodes."""
        keyring = self._keyring
        known = set(self._state.known)
        ends = [key.until for key in self.credentials.token_keys]
        until = max((at for at in ends if at > clock.now()), default=None)
        open_issues = [
            str(finding) for finding in self._findings() if finding.kind != "secret-untrusted"
        ]
        if until:
            open_issues.append(
                "tokens that an older secret has signed, real or forged, are valid until "
                f"{time.strftime('%Y-%m-%d %H:%M:%S UTC', time.gmtime(until))}. Issue new ones."
            )
        if keyring.rotations and not keyring.current.tokens_until:
            open_issues.append(_TOKENS_KEPT)
        if keyring.rotations:
            open_issues += _PERMANENT_WARNINGS
        number = keyring.current.number
        holder_names = self._names(known & keyring.holders)
        detail = f"secret {number} is current, and is on {holder_names}"
        return operations.Rotation(
            detail if number else "the secret was never rotated",
            number,
            sorted(self._node.names.shown().get(peer, peer) for peer in self._lacking()),
            len(self._outdated_counts()),
            until,
            [with_names(text, self._node.names.shown()) for text in open_issues],
        )

    def problems(self) -> list[Finding]:
        """Return the findings about the secret. They concern the whole cluster, so only its
        coordinator reports them."""
        return self._findings() if self._node.coordinates() else []

    def _findings(self) -> list[Finding]:
        findings: list[Finding] = []
        if self._exposed():
            summary = "a retired machine may have the current cluster secret"
            detail = "It can join under a new peer id until you run: torpor secret rotate"
            findings.append(Finding("info", "secret-exposed", summary, detail))
        if lacking := self._lacking():
            summary = f"the new cluster secret has not reached {self._names(lacking)}"
            detail = (
                "A node gets the secret when it connects, and accepts the old one until then. To "
                "avoid that, copy identity/cluster.secret to the node before it starts, or retire "
                "the node."
            )
            findings.append(Finding("warning", "secret-rotating", summary, detail))
        if awake := len(self._outdated_counts()):
            summary = f"{awake} awake databases still admit members with an older cluster secret"
            detail = (
                f"Each is restarted in turn, and waits up to {FORCE_AFTER_S:g} s for a moment "
                "without an open transaction."
            )
            findings.append(Finding("warning", "secret-rotating", summary, detail, databases=awake))
        if untrusted := [peer for peer in self._state.known if not self._keyring.admits(peer)]:
            summary = f"{self._names(untrusted)} joined with an older cluster secret"
            detail = "Retire the node, or if it is yours, run: torpor secret rotate --trust NAME"
            findings.append(Finding("warning", "secret-untrusted", summary, detail))
        return findings

    def _exposed(self) -> bool:
        """Return whether a node was retired after the current secret was made, and so may have
        it."""
        return not self._state.retired.issubset(self._keyring.current.retired)

    def _lacking(self) -> set[str]:
        """Return the peers that should get the current secret, but are not known to have it."""
        return set(self._keyring.current.members) - self._keyring.holders - self._state.retired

    def _outdated_counts(self) -> Counter[str]:
        """Return, by incarnation, the number of live nodes on which the database's rqlited still
        runs with an older secret."""
        stale_by_peer = self._stale | {self._me: self._report().stale}
        return Counter(
            incarnation for peer in self._node.live() for incarnation in stale_by_peer.get(peer, ())
        )

    def _names(self, peers: Iterable[str]) -> str:
        return ", ".join(sorted(self._node.names.shown().get(peer, peer) for peer in peers))

    # Passing the secret on.

    async def run(self) -> None:
        """Pass the secret on to other nodes, and restart the databases that use an older one, until
        cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._restart_all)
            while True:
                self._changed = trio.Event()
                own = self._report()
                if (kept := _Report(own.secret, own.holders, own.trusted)) != self._saved:
                    self._saved = kept
                    self._file.changed = True
                    self._gateway.send(None, TrustGateways(None, self.trusted(self._gateways)))
                if self._keyring.rotations:
                    await self._exchange(
                        peer
                        for peer in self._network.connected()
                        if self._last_sent.get(peer) != (self._keyring.rotations, own.holders)
                        or self._stale.get(peer)
                    )
                await self._file.store(self._saved)
                with trio.move_on_at(timeouts.next_poll(_POLL_S)):
                    await self._changed.wait()

    def trusted(self, fingerprints: tuple[bytes, ...]) -> tuple[bytes, ...]:
        """Filter ``fingerprints``, the gateway certificates that the engine trusts, down to those
        of nodes that the keyring admits. The engine's list is not enough, because it may include a
        node that joined with an older secret."""
        self._gateways = fingerprints
        views = self._state.peers
        admitted = {view.fingerprint for peer, view in views.items() if self._keyring.admits(peer)}
        return tuple(fingerprint for fingerprint in fingerprints if fingerprint in admitted)

    def _report(self, to: str = "") -> _Report:
        keyring = self._keyring
        state = self._state
        known = frozenset(self._state.known)
        if not state.process:  # The engine has not read its store yet.
            return self._saved
        if len(keyring.holders) > 4 * limits.KNOWN_NODES:
            keyring.holders &= known
        if not self._exposed():
            self._trusted |= keyring.holders & known
        # A node that is still syncing may not know yet that this peer was retired.
        shares = keyring.entitled(to) and not state.syncing
        return _Report(
            keyring.current.id,
            known & keyring.holders,
            known & self._trusted,
            known,
            frozenset(state.retired),
            frozenset(run.spec.incarnation for run in self._supervisor.outdated()),
            keyring.rotations if shares else (),
        )

    async def _exchange(
        self, peers: Iterable[str], *, timeout_s: float = _EXCHANGE_S
    ) -> dict[str, _Report]:
        """Exchange reports with those of these peers that are entitled to the secret. Returns the
        report of each that responds."""
        reports: dict[str, _Report] = {}

        async def exchange_with(peer: str) -> None:
            own = self._report(peer)
            with suppress(PeerUnreachable, PeerRejected):
                payload = msgspec.msgpack.encode(own)
                response = await self._network.request(peer, _EXCHANGE, payload, timeout_s)
                reports[peer] = await self._receive_report(peer, response)
                self._last_sent[peer] = own.rotations, own.holders

        async with trio.open_nursery() as nursery:
            for peer in set(peers) - {self._me}:
                if self._keyring.entitled(peer):
                    nursery.start_soon(exchange_with, peer)
        return reports

    async def _on_exchange(self, sender: str, payload: bytes) -> bytes:
        await self._receive_report(sender, payload)
        return msgspec.msgpack.encode(self._report(sender))

    async def _receive_report(self, sender: str, payload: bytes) -> _Report:
        """Decode a peer's report, and store any new secrets in it. Raises :class:`PeerRejected` if
        the peer is not entitled to the secret, or if the report cannot be decoded or stored."""
        if not self._state.process or not self._keyring.entitled(sender):
            raise PeerRejected("this node does not share the cluster secret with that peer")
        try:
            report = msgspec.msgpack.decode(payload, type=_Report)
            await self._merge(report.rotations)
        except (msgspec.MsgspecError, OSError) as error:
            log.warning("cluster secret not stored", peer=sender, because=str(error))
            raise PeerRejected("the cluster secret cannot be stored") from None
        self._learn_holders(sender, report)
        self._stale[sender] = report.stale
        return report

    def _learn_holders(self, sender: str, report: _Report) -> None:
        if report.secret == self._keyring.current.id:
            self._keyring.holders |= report.holders
            # Only a trusted sender can vouch for others, because every node's report trusts the
            # node itself.
            if sender in self._trusted:
                self._trusted |= report.trusted

    async def _merge(self, rotations: tuple[Secret, ...]) -> None:
        """Add these secrets to the keyring. They are stored on the disk before anything uses them.
        Raises OSError."""
        keyring = self._keyring
        async with self._storing:
            merged = keyring.merged(rotations)
            before = keyring.current
            if merged == keyring:
                return
            await threads.run(identity.store, self._data_dir, merged)
            keyring.rotations = merged.rotations
            if keyring.current.id != before.id:
                keyring.holders = {self._me}
                self._trusted = {self._me, *keyring.current.members}
                log.info("cluster secret rotated", number=keyring.current.number)
            self.credentials = credentials(keyring)
            self._gateway.use_token_keys(self.credentials.token_keys)
            self._changed.set()

    def _on_greeted(self, peer: str) -> None:
        """Send the rotations again to a peer that has just connected, because it may have restarted
        with an older file."""
        self._last_sent.pop(peer, None)
        if self._keyring.rotations:
            self._changed.set()

    def _on_excluded(self, by: str, retired: bool) -> None:
        if retired:
            self._halt("an operator retired this node: its peer id cannot rejoin the cluster")
            return
        own = self._data_dir / identity.DIRECTORY / identity.SECRET
        self._halt(
            f"the cluster secret was rotated, and {by} does not admit the one in {own}: "
            "run `torpor join` with a new token, or replace that file by a copy from a node"
        )

    # Restarting awake databases.

    async def _restart_all(self) -> None:
        """Restart the databases that run with an older secret, until cancelled.

        Each database is restarted by one node: the coordinator among the nodes on which it has an
        older secret. Databases of which some members already use the new secret come first, because
        their members cannot reach each other."""
        while True:
            await timeouts.sleep_until_poll(_POLL_S / 4)
            if not self._supervisor.outdated():
                self._failed_drains.clear()
                await timeouts.sleep_until_poll(_POLL_S)
                continue
            await self._exchange(self._node.live())
            own = [
                incarnation
                for incarnation in self._report().stale
                if self._node.coordinates(self._outdated_on(incarnation))
            ]
            counts = self._outdated_counts()
            until = trio.current_time() + RETRY_S
            queue = sorted(
                own,
                key=lambda incarnation: (
                    incarnation not in self._failed_drains,
                    -counts[incarnation],
                ),
            )
            async with trio.open_nursery() as nursery:
                for _ in range(_AT_ONCE):
                    nursery.start_soon(self._restart_some, queue, until)

    def _outdated_on(self, incarnation: str) -> list[str]:
        """Return this node, and the others on which the database runs with an older secret."""
        return [self._me, *(peer for peer, stale in self._stale.items() if incarnation in stale)]

    async def _restart_some(self, queue: list[str], until: float) -> None:
        while queue and trio.current_time() < until:
            await self._restart_database(queue.pop())

    async def _restart_database(self, incarnation: str) -> None:
        now = trio.current_time()
        record = self._state.records.get(incarnation)
        first, last = self._failed_drains.get(incarnation, (now, now - 2 * RETRY_S))
        if record is None or self._outdated(incarnation) is None or now < last + RETRY_S:
            return
        members = self._node.live() & {*record.peers, self._me}
        secret = self._keyring.current.id
        subject = f"{secret} {incarnation}"
        forced = now > first + FORCE_AFTER_S
        # Wait until every live member has the new secret. Otherwise those without it would stay
        # behind, and they may be the only quorum.
        ready = forced or members <= self._keyring.holders
        held = await self._hold.send(members, subject) if ready else {}
        if not forced and not all(held.get(peer) for peer in members):
            self._failed_drains[incarnation] = first, trio.current_time() if ready else last
            await self._release.send(members if ready else (), subject)
            return
        self._failed_drains.pop(incarnation, None)
        await self._restart.send(members, subject)
        with trio.move_on_after(_STARTED_S):
            while self._restarting(incarnation):  # noqa: ASYNC110 (there is no event for it)
                await trio.sleep(0.05)

    def _restarting(self, incarnation: str) -> bool:
        replica = self._state.replicas.get(incarnation)
        return self._outdated(incarnation) is not None or (replica is not None and replica.starting)

    def _outdated(self, incarnation: str) -> Run | None:
        run = self._supervisor.run_of(incarnation)
        return run if run in self._supervisor.outdated() else None

    def _outdated_run_in(self, subject: str) -> Run | None:
        """Return the local rqlited of the database that ``subject`` ("SECRET_ID INCARNATION")
        names, or None unless it runs with an older secret."""
        return self._outdated(subject.partition(" ")[2])

    async def _on_hold(self, subject: str) -> bool:
        """Hold back new queries to this node's replica of the database in ``subject``, and wait for
        the running ones. Returns whether the replica can now be restarted without cutting off a
        query."""
        if subject.partition(" ")[0] != self._keyring.current.id:
            return False
        if (run := self._outdated_run_in(subject)) is None:
            return True
        if run.quiet:  # The database is about to hibernate.
            return False
        return await self._gateway.hold(run.spec.incarnation, run.spec.run, HOLD_S, DRAIN_S)

    async def _on_release(self, subject: str) -> bool:
        if (run := self._outdated_run_in(subject)) is not None:
            await self._gateway.hold(run.spec.incarnation, run.spec.run, 0, 0)
        return True

    def _on_restart(self, subject: str) -> bool:
        if (run := self._outdated_run_in(subject)) is not None:
            run.abort_reason = run.abort_reason or ("stopped", "to use the new cluster secret")
            run.terminate(_STOP_S)
        return True
