"""The invariants that involve processes, gates and durable rows.

``protocol.invariants`` has those that need only one node's state. Checking everything after every
event would cost a hundred times the event (48 µs against 0.33). So each invariant is checked where
it could break, for the database concerned. All are checked periodically and at the end of a run.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, cast

from attrs import evolve

from protocol import invariants
from protocol.cluster import digest
from protocol.effects import (
    Archive,
    Effects,
    Evict,
    Forget,
    Gate,
    Probe,
    RemoveReplica,
    SealedCopy,
    Snapshot,
    Start,
    Terminate,
    Write,
)
from protocol.state import durable
from protocol.state.node import NodeState
from protocol.wire.records import ApiKey, AppLimit, Attempt, Origin, Record, Version, quarantined
from protocol.wire.rows import Accepted, EpochPromise, NamePromise, PreparedDrop
from protocol.wire.versions import ClusterVersion
from sim.checks import histories, quiet, upgrades
from sim.checks.client_history import History
from sim.checks.generations import Generations
from sim.checks.quorums import Quorums
from sim.rqlite.rqlited import Rqlited
from sim.violation import Violation
from sim.world import wire
from sim.world.machine import Machine
from sim.world.site import Site

OF_DATABASE: Final = frozenset(
    (Start, Probe, Snapshot, Terminate, RemoveReplica, Gate, Forget, SealedCopy)
)
"""The effects that name an incarnation. They show the checks which databases a step has touched."""
ASLEEP: Final = "hibernating"


def _promises(machine: Site, key: str) -> int:
    """Return the number of promises that a store has made, according to row ``key`` on this
    machine."""
    row = machine.disk.rows.get(key)
    return 0 if row is None else wire.decode_row(row).promised


class Checks:
    """The checks of one world. Each method raises :class:`Violation` within the offending event."""

    def __init__(self) -> None:
        self.quorums = Quorums()
        self.generations = Generations()
        self.before = self.generations.before
        self.restoring = self.generations.restoring
        self.asleep = False
        """Whether all databases hibernate and all faults are over. While this is set, any activity
        is a violation."""
        self._promised: dict[tuple[str, str], int] = {}
        """(machine, incarnation) → the highest epoch that was ever durable there."""
        self._named: dict[tuple[str, str], tuple[int, str]] = {}
        self._creations: dict[tuple[str, Attempt], str] = {}
        """(name, attempt) → the incarnation that any node has stored for it."""

        self._writers: dict[tuple[str, int, int], str] = {}
        """(incarnation, generation, epoch) → the store id of the node that wrote records in that
        epoch."""
        self._restored: set[tuple[str, str]] = set()
        """The pairs (incarnation, store) whose replica and store were rolled back together. Such a
        store may write a version again."""
        self._versions: dict[tuple[str, Version], tuple[Record, set[str]]] = {}
        """(incarnation, version) → the record, and the machines that have ever stored it.
        ``members`` is not compared: it is a register of its own."""
        self._ran: set[str] = set()
        """The node ids under which an rqlited was started."""
        self._bootstrapped_on: dict[str, str] = {}
        """Node id → the machine that has begun to bootstrap under it."""
        self._token_generations: dict[str, int] = {}
        """Incarnation → the highest token generation that any node has stored, and so may have put
        into a token."""
        self._limits: dict[tuple[str, str], tuple[int, str]] = {}
        """(machine, ``app/kind``) → the version of the limit that it has stored last."""
        self._keys: dict[str, ApiKey] = {}
        """SHA-256 → the key as it was created."""
        self._revoked: set[tuple[str, str]] = set()
        """The pairs (machine, SHA-256) for which the machine has durably stored that the key is
        revoked."""
        self._row_checks: Final[dict[str, tuple[type, Callable[[Site, Any], None]]]] = {
            "promise": (EpochPromise, self._promise),
            "name": (NamePromise, self._name),
            "record": (Record, self._record),
            "accepted": (Accepted, self.generations.accepted),
            "key": (ApiKey, self._key),
            "version": (ClusterVersion, upgrades.durable),
            "limit": (AppLimit, self._limit),
            "withdrawn": (
                PreparedDrop,
                lambda machine, row: self.quorums.prepared_drop(machine.peer, row),
            ),
        }
        """The first part of a row's key → the class of the row, and the check that runs once it is
        durable."""

    def history(self, database: str) -> History:
        return History(database, self.generations)

    def includes(self, machine: Site, origin: Origin, values: list[int]) -> None:
        """Check that ``origin``, which was taken as the newest position, includes these
        acknowledged writes (H3)."""
        if missing := set(values).difference(self.generations.rows(machine, origin) or ()):
            raise Violation("H3", f"{origin} lacks the acknowledged writes {sorted(missing)}")

    def forking(self, machine: Site, internal: str, origin: Origin) -> Callable[[bool], None]:
        """Note that a fork begins. Returns a function that checks the response, given whether the
        fork has succeeded."""

        def responded(done: bool) -> None:
            if done:
                histories.check_forked(machine, internal, origin)

        return responded

    # After a step, and after its commit.

    def durable(self, machine: Site, writes: tuple[Write, ...]) -> None:
        """Check rows that have just become durable. A row lost in a crash during its commit does
        not count, because no message about it has left the node."""
        for write in writes:
            kind, _, incarnation = write.key.partition("/")
            if kind == "promise" and write.value is None:
                # The node has left the group. If it returns, it has no vote until it has joined, so
                # its earlier promises do not count (P54, P62).
                self._promised.pop((machine.name, incarnation), None)
            entry = self._row_checks.get(kind)
            if entry is not None and write.value is not None:
                kind, check = entry
                row = wire.decode_row(write.value)
                assert isinstance(row, kind)
                check(machine, row)

    def stepped(self, machine: Site, state: NodeState, output: Effects) -> None:
        """Check the databases that a step touched, and the quorum behind each message."""
        for action in output.actions:
            if type(action) in OF_DATABASE:
                for violation in invariants.of_database(state, cast("Any", action).incarnation):
                    raise Violation("invariant", violation)
                if type(action) is Snapshot:
                    self.quorums.stops(state, state.replicas[action.incarnation])
        if output.sends or output.broadcasts:
            self.quorums.sent(machine, state, output)
            self.generations.sent(machine, state, output)
        if self.asleep:
            quiet.check_idle(machine.name, output)

    def _promise(self, machine: Site, row: EpochPromise) -> None:
        key = (machine.name, row.incarnation)
        before = self._promised.get(key, -1)
        if row.epoch < before:
            raise Violation(
                "P3", f"{machine.name} promised {before} and now {row.epoch} of {row.incarnation}"
            )
        self._promised[key] = row.epoch
        self.quorums.promise(machine.peer, row)

    def _name(self, machine: Site, row: NamePromise) -> None:
        key = (machine.name, row.internal)
        before = self._named.get(key)
        if before is not None and row.attempt < before:
            raise Violation(
                "P10",
                f"{machine.name} promised {row.internal} to {before} and now to {row.attempt}",
            )
        self._named[key] = row.attempt
        if row.creation is not None and row.stored is not None:
            incarnation = row.creation.incarnation
            first = self._creations.setdefault((row.internal, row.stored), incarnation)
            if first != incarnation:
                raise Violation(
                    "P11",
                    f"{row.stored} of {row.internal} has two creations: {first}, {incarnation}",
                )
        self.quorums.name(machine.peer, row)

    def _check_end_of_change(self, machine: Site, row: Record) -> None:
        """Check that a record gives up its last candidate only if all its members vote. It would
        otherwise claim a redundancy that the Raft group does not have."""
        before = self.quorums.newest(row)
        if row.stamp <= before.stamp or row.generation != before.generation:
            return
        if row.members != before.joined or before.members == before.joined:
            return
        # The leader's node is the first to store such a record.
        directory = machine.disk.directory(row.incarnation)
        if directory is None or (group := machine.world.groups.of(directory)) is None:
            return
        if voteless := [it.peer for it in row.joined if row.node_id(it) not in group.voters]:
            what = f"{row.creation.internal} loses its last candidate"
            raise Violation("redundancy", f"{what}, although {voteless} have no vote")

    def _record(self, machine: Site, row: Record) -> None:
        """Check a record that has become durable. Each epoch must have one writer, because two
        would produce versions that cannot be ordered. Records of the same version must be equal,
        apart from their separate registers (P5)."""
        self._check_end_of_change(machine, row)
        self.quorums.record(machine.peer, row)
        self.generations.record(machine, row)
        if row.generation.evicted:
            histories.check_evicted(machine, row)
        if row.token_generation > self._token_generations.get(row.incarnation, 0):
            self._token_generations[row.incarnation] = row.token_generation
        version = row.version
        writer = self._writers.setdefault(
            (row.incarnation, version.generation, version.epoch), version.writer
        )
        if writer != version.writer and not self.quorums.promised_twice_undetectably(
            row.incarnation, version.epoch
        ):
            raise Violation(
                "P5",
                f"epoch {version.epoch} of {row.incarnation} has two writers: "
                f"{writer}, {version.writer}",
            )
        first, stored = self._versions.setdefault((row.incarnation, version), (row, set[str]()))
        stored.add(machine.name)
        if "quarantined" in (row.phase, first.phase):
            # The quarantine is a register of its own, like the members, so it may differ within one
            # version (P15).
            first = quarantined(first)
            row = quarantined(row)
        facts = evolve(
            first,
            members=row.members,
            stamp=row.stamp,
            fenced=row.fenced,
            preference=row.preference,
            max_size=row.max_size,
            bookmarks=row.bookmarks,
            token_generation=row.token_generation,
            token_reserved=row.token_reserved,
        )
        if (
            row is not first
            and row != facts
            and (row.incarnation, version.writer) not in self._restored
        ):
            raise Violation(
                "P5", f"two records of {row.incarnation} have version {version}: {first}, {row}"
            )

    def revoking(self, machine: Site, incarnation: str) -> Callable[[bool], None]:
        """Note that a revocation of tokens begins. Returns a function that checks the response.
        After a success, the node must have stored either a token generation above that of every
        earlier token, or the drop of the database (P24)."""
        issued = self._token_generations.get(incarnation, 0)

        def responded(done: bool) -> None:
            row = machine.disk.rows.get(f"record/{incarnation}")
            if done and row is not None and wire.decode_row(row).token_generation <= issued:
                raise Violation("P24", f"tokens of {incarnation} have survived their revocation")

        return responded

    def _limit(self, machine: Site, row: AppLimit) -> None:
        version = row.change, row.store
        if version < self._limits.get((machine.name, row.key), version):
            raise Violation("R69", f"{machine.name} went back to an older limit: {row}")
        self._limits[machine.name, row.key] = version

    def _key(self, machine: Site, row: ApiKey) -> None:
        """Check that an API key never changes, on any node, and that no node undoes a revocation
        (P23)."""
        unrevoked = evolve(row, revoked=False)
        first = self._keys.setdefault(row.digest, unrevoked)
        if first != unrevoked:
            raise Violation("P23", f"{machine.name} knows a key {row} that was created as {first}")
        if row.revoked:
            self._revoked.add((machine.name, row.digest))
        elif (machine.name, row.digest) in self._revoked:
            raise Violation(
                "P23", f"the key {row.id} was revoked on {machine.name}, and is valid again"
            )

    def wiped(self, machine: Site) -> None:
        """Forget the promises that were lost with this disk. Those of the other nodes suffice
        (P61).

        Also forget records that only this machine had stored, unless its new disk has them. No peer
        can report that it has used those epochs (P62), so it may write the same versions again.
        """
        self._promised = {
            key: epoch for key, epoch in self._promised.items() if key[0] != machine.name
        }
        self._named = {
            key: attempt for key, attempt in self._named.items() if key[0] != machine.name
        }
        self._limits = {key: limit for key, limit in self._limits.items() if key[0] != machine.name}
        self._revoked = {key for key in self._revoked if key[0] != machine.name}
        self.quorums.wiped(machine.peer)
        self.generations.wiped(machine)
        alone = {machine.name}
        for key in [key for key, (_, stored) in self._versions.items() if stored == alone]:
            kept = machine.disk.rows.get(f"record/{key[0]}")
            if kept is None or wire.decode_row(kept).version != key[1]:
                del self._versions[key]

    def roll_back(self, machine: Site) -> None:
        """Forget the creations that this machine coordinated. A rolled-back store may repeat its
        last attempts if no peer knew how far it had got (P62)."""
        self._creations = {
            key: creation
            for key, creation in self._creations.items()
            if key[1].coordinator != machine.name
        }
        if machine.disk.rolled_back and (identity := machine.disk.rows.get("identity")):
            store = wire.decode_row(identity).store
            replicas = machine.disk.directories
            self._restored |= {
                (key, store) for key, replica in replicas.items() if replica.rolled_back
            }
        own = _promises(machine, "identity")
        others = machine.sites.values()
        witnesses = {site.peer for site in others if _promises(site, f"known/{machine.peer}") > own}
        self.quorums.roll_back(machine.peer, witnesses)

    # Where processes begin and end.

    def starts(self, machine: Site, store: str, start: Start, readers: int, runs: bool) -> None:
        """Check that a start comes only after the exit of its predecessor was observed (P41), and
        after all readers of the sealed copy have ended (P34)."""
        if start.mode == "bootstrap":
            self._bootstraps(machine, start)
        elif start.mode == "join" or machine.disk.directory(start.incarnation) is not None:
            # A restart without a directory runs no process. A node's twin may try one, while the
            # node itself has yet to bootstrap (P63).
            self._ran.add(start.node_id)
        promised = self._promised.get((machine.name, start.incarnation), 0)
        self.quorums.starts(machine.peer, store, start, promised)
        self.generations.starts(machine, start)
        if readers:
            raise Violation(
                "P34", f"{start.internal} starts while its sealed copy has {readers} readers"
            )
        if runs:
            raise Violation(
                "P41",
                f"{start.internal}: run {start.run} starts before the exit of its "
                "predecessor is seen",
            )

    def _bootstraps(self, machine: Site, start: Start) -> None:
        """Check that a member which has run never begins again with a blank log (P12). The
        exception is a member whose store was rolled back, if too few other nodes can detect that
        (P62). Nor may two processes under one peer id both bootstrap, in whatever order (P63)."""
        first = self._bootstrapped_on.setdefault(start.node_id, machine.name)
        if first != machine.name:
            raise Violation("P12", f"{machine.name} bootstraps {start.internal}, as {first} has")
        if start.node_id in self._ran and not self.quorums.unnoticed_rollback(machine):
            what = f"{start.internal} again ({start.incarnation})"
            raise Violation("P12", f"{machine.name} bootstraps {what}")

    def stops(self, state: NodeState, rqlited: Rqlited, inside: int) -> None:
        """Check that an rqlited gets SIGTERM for a sleep only when no worker has a query in flight
        (P30)."""
        replica = state.replicas.get(rqlited.start.incarnation)
        if replica is None or replica.state != ASLEEP:
            return
        if inside:
            raise Violation("P30", f"{replica.internal} is stopped with {inside} queries in flight")

    def archives(self, machine: Site, action: Archive) -> None:
        histories.check_archive(machine, action)

    def evicts(self, machine: Site, action: Evict) -> None:
        histories.check_evict(machine, action)

    def passes(self, rqlited: Rqlited, incarnation: str) -> None:
        """Check that a query reaches the rqlited of its own database (R1), and never one that has
        got SIGTERM for a sleep (P30)."""
        if rqlited.start.incarnation != incarnation:
            raise Violation(
                "R1", f"a query of {incarnation} reached the rqlited of {rqlited.start.internal}"
            )
        if rqlited.stop_reason == ASLEEP:
            raise Violation(
                "P30", f"a query reached {rqlited.start.internal} after SIGTERM for its sleep"
            )

    def slept(self, machine: Site, state: NodeState, internal: str) -> None:
        """Check that a hibernating database has no process (R42)."""
        for incarnation in state.by_name.get(internal, ()):
            replica = state.replicas.get(incarnation)
            if replica is None or replica.state != ASLEEP or replica.process.state != "none":
                continue
            self._has_no_process(machine, incarnation, internal)

    def _has_no_process(self, machine: Site, incarnation: str, internal: str) -> None:
        directory = machine.disk.directory(incarnation)
        if directory is not None and directory.pid:
            raise Violation(
                "R42", f"{internal} sleeps, and pid {directory.pid} runs on its directory"
            )

    # From time to time, and at rest.

    def scan(self, machine: Machine) -> None:
        """Check everything on a running node that has stepped since the last scan."""
        node = machine.node
        if node is None or not node.alive or not node.booted or not node.stepped:
            return
        node.stepped = False
        for violation in invariants.violations(node.engine.state):
            raise Violation("invariant", f"{machine.name}: {violation}")
        if machine.disk.synced():
            for violation in durable.violations(
                node.engine.state, machine.disk.rows, wire.decode_row
            ):
                raise Violation("durable-rows", f"{machine.name}: {violation}")
        directories = set[int]()
        for pid, rqlited in machine.processes.items():
            key = id(rqlited.directory)
            if key in directories:
                raise Violation(
                    "one-process",
                    f"two rqlited on {rqlited.start.internal}'s directory (pid {pid} is one)",
                )
            directories.add(key)
        for replica in node.engine.state.replicas.values():
            if replica.process.state == "none" and replica.incarnation in node.executor.runs:
                raise Violation(
                    "known-processes",
                    f"{replica.internal}: a process runs that the engine does not know of",
                )

    def agreed(self, cluster: list[Machine]) -> None:
        """Check a cluster at rest. All its nodes must have the same directory, API keys and limits,
        and each name may have only one living incarnation (P10, P15)."""
        nodes = {
            machine.name: machine.node.engine.state
            for machine in cluster
            if machine.node is not None and machine.node.alive
        }
        self.generations.rest(
            cluster, {incarnation for state in nodes.values() for incarnation in state.records}
        )
        roots: dict[bytes, list[str]] = {}
        for name, state in nodes.items():
            roots.setdefault(digest.root(state), []).append(name)
            for internal, living in state.by_name.items():
                if (
                    sum(state.records[incarnation].phase != "quarantined" for incarnation in living)
                    > 1
                ):
                    raise Violation(
                        "P10",
                        f"{name} knows {len(living)} living incarnations of {internal}: {living}",
                    )
        if (
            len(
                {
                    tuple(sorted(state.keys.items(), key=lambda item: item[0]))
                    for state in nodes.values()
                }
            )
            > 1
        ):
            raise Violation("api-keys", f"{', '.join(nodes)} know other API keys at rest")
        if len({frozenset(state.quotas.values()) for state in nodes.values()}) > 1:
            raise Violation("R69", f"{', '.join(nodes)} have different limits at rest")
        if len(roots) > 1:
            raise Violation(
                "equal-directories",
                f"the directories of {' and '.join(map(' '.join, roots.values()))} differ at rest",
            )

    def rest(self, machine: Machine, longest: int) -> None:
        """Check a quiescent machine. No request may have waited for more than ``longest`` µs, the
        workers must know their node's API keys, and no hibernating database may have a process."""
        self.scan(machine)
        node = machine.node
        if node is None or not node.alive:
            return
        now = machine.schedule.now
        for request, (_, requested_at) in node.executor.requests.items():
            if now - requested_at > longest:
                raise Violation(
                    "R38",
                    f"{machine.name}: request {request} has waited {now - requested_at} µs "
                    "for an answer",
                )
        keys = {key.sha256: not key.revoked for key in node.engine.state.keys.values()}
        for worker in machine.accepting:
            if worker.keys != keys:
                raise Violation(
                    "api-keys",
                    f"{machine.name}: worker {worker.number} knows other API keys than its node",
                )
        for replica in node.engine.state.replicas.values():
            if replica.state == ASLEEP and replica.process.state == "none":
                self._has_no_process(
                    machine,
                    replica.incarnation,
                    replica.internal,
                )
