"""Drives one engine by hand, so that a test can show one rule.

A run of several nodes hides many bugs: if a node acts when it should not, or fails to act, a retry
usually repairs the damage. So a rule test plays everything around a single engine itself: the other
nodes, rqlited, the gateway worker and the clock. It gives the engine one input after another, and
checks what the engine does in return::

    node = serving_member("p2")
    effects = node.receive(SleepProposal(DATABASE, epoch=9), sender="p1")
    assert not effects.sent_one(SleepVote).granted

Nothing happens by itself, except that peers repeat their heartbeats while time passes.
"""

from __future__ import annotations

from typing import Any

from attrs import Factory, define, evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.cluster import digest
from protocol.node import Config, Node
from protocol.state import durable
from protocol.state.node import NodeState
from protocol.state.replica import Replica
from protocol.wire import codec, rows
from protocol.wire import messages as ms
from protocol.wire.records import ApiKey, Record
from protocol.wire.versions import NEWEST, ClusterVersion
from tests.protocol import samples
from tests.protocol.samples import DATABASE, NODES
from tests.protocol.values import voters

BOOT_TIME = 100_000 * limits.SECOND
WORKER = 1
"""The number of the node's gateway worker."""

_KEYS = {
    rows.Identity: "identity",
    rows.Known: "known/{0.peer}",
    rows.Retired: "retired/{0.peer}",
    rows.NamePromise: "name/{0.internal}",
    rows.Seen: "seen/{0.store}",
    rows.EpochPromise: "promise/{0.incarnation}",
    rows.ReplicaDirectory: "instance/{0.incarnation}",
    rows.PreparedDrop: "withdrawn/{0.incarnation}",
    rows.UploadReceipt: "uploaded/{0.incarnation}",
    ApiKey: "key/{0.digest}",
    ClusterVersion: "version",
}
"""The store key of each kind of row. Other rows are stored under their kind and incarnation."""


@define
class Output:
    """The effects of one or more steps. Two outputs can be added."""

    writes: list[fx.Write] = Factory(list)
    all_actions: list[fx.Action] = Factory(list)
    messages: list[tuple[str | None, ms.Message]] = Factory(list)
    """Each message with its recipient, which is None for a broadcast."""
    decisions: list[fx.Decision] = Factory(list)

    def __add__(self, later: Output) -> Output:
        return Output(
            self.writes + later.writes,
            self.all_actions + later.all_actions,
            self.messages + later.messages,
            self.decisions + later.decisions,
        )

    @property
    def is_empty(self) -> bool:
        """Whether the engine has written, done, sent and logged nothing."""
        return self == Output()

    def sent[T](self, kind: type[T]) -> list[T]:
        """Return the messages of this kind, whether they were sent to one peer or broadcast."""
        return [message for _, message in self.messages if isinstance(message, kind)]

    def sent_one[T](self, kind: type[T]) -> T:
        """Return the message of this kind, of which several peers may have got a copy."""
        messages = self.sent(kind)
        assert messages, f"no {kind.__name__} was sent"
        assert all(message == messages[0] for message in messages), messages
        return messages[0]

    def recipients(self, kind: type) -> list[str | None]:
        """Return the recipient of each message of this kind, or None for a broadcast."""
        return [to for to, message in self.messages if isinstance(message, kind)]

    def actions[T](self, kind: type[T]) -> list[T]:
        return [action for action in self.all_actions if isinstance(action, kind)]

    def action[T](self, kind: type[T]) -> T:
        """Return the only action of this kind."""
        actions = self.actions(kind)
        assert len(actions) == 1, f"expected one {kind.__name__}: {actions}"
        return actions[0]

    def stored[T](self, kind: type[T]) -> list[T]:
        """Return the rows of this kind that were written to the store."""
        written = [codec.decode_row(write.value) for write in self.writes if write.value]
        return [row for row in written if isinstance(row, kind)]

    @property
    def deleted_keys(self) -> list[str]:
        return [write.key for write in self.writes if write.value is None]

    @property
    def logged(self) -> list[str]:
        """The events of the decisions that the engine has logged."""
        return [decision.event for decision in self.decisions]


class ScriptedNode:
    """The engine of the node ``name``, and its store. The engine does not run before :meth:`boot`.

    The store has the node's identity, the other nodes of ``cluster``, and the ``stored`` rows, which
    replace any with the same key. ``settings`` are fields of the engine's ``Config``.

    Each method that gives the engine an input returns the effects. After each step, the driver
    asserts that the store has everything that a restart needs.
    """

    def __init__(
        self, name: str, *stored: Any, cluster: tuple[str, ...] = NODES, **settings: Any
    ) -> None:
        self.name = name
        self.peers = tuple(peer for peer in cluster if peer != name)
        self.config = evolve(Config(name, f"h{name}", samples.RAFT_PORT), **settings)
        self.now = BOOT_TIME
        self.store: dict[str, bytes] = {}
        self.engine = Node(self.config)
        self._boots = 0
        self._halt: fx.Halt | None = None
        self._requests = 0
        self._heartbeats: dict[str, dict[str, Any]] = {}
        """The peers that keep sending heartbeats, each with the fields that the test has given."""
        self._heartbeats_at = self.now
        known = [samples.known_row(peer) for peer in self.peers]
        version = ClusterVersion(NEWEST, NEWEST, self.config.release)
        for row in (samples.identity_row(name), version, *known, *stored):
            key = _KEYS.get(type(row), type(row).__name__.lower() + "/{0.incarnation}")
            self.store[key.format(row)] = codec.encode(row)

    # --- the engine's state -----------------------------------------------------------------------

    @property
    def state(self) -> NodeState:
        return self.engine.state

    @property
    def replica(self) -> Replica:
        """The node's replica of the sample database."""
        return self.state.replicas[DATABASE]

    @property
    def record(self) -> Record:
        """The node's record of the sample database."""
        return self.state.records[DATABASE]

    def time_until(self, timer: str) -> int | None:
        """Return the microseconds until a timer of this kind expires, or None if none is set."""
        times = [at for (kind, _), (at, _) in self.state.timers._due.items() if kind == timer]
        return min(times) - self.now if times else None

    # --- any input --------------------------------------------------------------------------------

    def step(self, kind: type, /, *values: Any, **fields: Any) -> Output:
        """Give the engine an input of this kind, at the current time."""
        # A test that expects no effect must not pass only because the node has halted by accident.
        assert not self._halt, f"the node has halted: {self._halt}"
        effects = self.engine.step(kind(self.now, *values, **fields))
        self._halt = next((act for act in effects.actions if isinstance(act, fx.Halt)), None)
        for write in effects.writes:
            if write.value is None:
                self.store.pop(write.key, None)
            else:
                self.store[write.key] = write.value
        assert not list(durable.violations(self.state, self.store, codec.decode_row))
        messages = [(send.to, send.message) for send in effects.sends]
        messages += [(None, message) for message in effects.broadcasts]
        return Output([*effects.writes], [*effects.actions], messages, [*effects.decisions])

    def boot(self) -> Output:
        """Start a new process on the store. An earlier process ends as if it had been killed."""
        self._boots += 1
        self._halt = None
        self._heartbeats.clear()
        self.engine = Node(self.config)
        return self.step(ip.Boot, bytes([self._boots]) * 32, tuple(self.store.items()))

    def advance(self, duration: int) -> Output:
        """Let ``duration`` microseconds pass. Each timer expires on time, including one that is due
        already."""
        end = self.now + duration
        output = Output()
        while True:
            heartbeats_due = self._heartbeats_at + self.config.health_interval
            due = min(self.engine.deadline or heartbeats_due, heartbeats_due)
            if due > end:
                self.now = end
                return output
            self.now = max(self.now, due)
            output += self.step(ip.Tick)
            if due == heartbeats_due:
                self._heartbeats_at = self.now
                for peer in list(self._heartbeats):
                    output += self.receive_heartbeat(peer)

    # --- other nodes ------------------------------------------------------------------------------

    def receive(self, message: ms.Message, *, sender: str) -> Output:
        return self.step(ip.Received, sender, message)

    def receive_heartbeat(self, sender: str, **fields: Any) -> Output:
        """Deliver a heartbeat of a healthy peer that reaches all nodes, and has the same directory
        as this node, unless ``fields`` say otherwise. The peer repeats it as time passes."""
        changed = self._heartbeats.setdefault(sender, {})
        changed.update(fields)
        cluster = tuple(sorted({self.name, sender, *self.peers}))
        heartbeat = ms.Heartbeat(
            self.config.cluster,
            samples.store_id(sender),
            created=0,
            known=cluster,
            reachable=cluster,
            room=self.config.max_databases,
            root=digest.root(self.state),
            syncing=False,
            gateway=f"h{sender}:8443",
            process="first",
            promised=3,
            versions=self.state.versions,
            host=f"h{sender}",
            raft=samples.RAFT_PORT,
            spare=limits.BOUNDLESS,
        )
        return self.receive(evolve(heartbeat, **changed), sender=sender)

    def peer_goes_down(self, peer: str) -> Output:
        """End the peer's heartbeats, and wait until it has missed enough of them to count as down.
        Its last one announces an interval of a microsecond, so that hardly any time passes."""
        output = self.receive_heartbeat(peer, interval=1)
        del self._heartbeats[peer]
        return output + self.advance(limits.HEALTH_MISSES + 1)

    def sync_with(self, peer: str, **fields: Any) -> Output:
        """Complete a sync of the directory with this peer, which has nothing new. ``fields`` are
        those of its ``SyncDone``."""
        output = self.receive_heartbeat(peer)
        done = ms.SyncDone(self.state.exchanges[peer].number, 0, True, samples.store_id(peer))
        return output + self.receive(evolve(done, **fields), sender=peer)

    def boot_and_sync(self) -> Output:
        """Boot, sync with all peers, and start the gateway worker. The node is then ready."""
        output = self.boot()
        for peer in self.peers:
            output += self.receive_heartbeat(peer)
        for peer in list(self.state.exchanges):
            output += self.sync_with(peer)
        return output + self.step(ip.WorkerJoined, WORKER) + self.advance(0)

    # --- the gateway worker -----------------------------------------------------------------------

    def client_requests(self, name: str = "users", app: str = "myapp", **fields: Any) -> Output:
        """Report that a query waits for this database. Requests get the ids 1, 2, 3 and so on."""
        self._requests += 1
        return self.step(ip.DatabaseRequest, self._requests, app, name, **fields)

    def worker_reports_queries(
        self, incarnation: str = DATABASE, *, worker: int = WORKER, in_flight: int = 0
    ) -> Output:
        """Report that a query has passed the open gate."""
        return self.step(ip.Used, worker, incarnation, 1, in_flight)

    def worker_acks_gate(
        self, incarnation: str = DATABASE, *, worker: int = WORKER, in_flight: int = 0
    ) -> Output:
        """Acknowledge the latest change of the gate."""
        revision = self.state.replicas[incarnation].gate.revision
        return self.step(ip.GateAck, worker, incarnation, revision, in_flight)

    # --- rqlited ----------------------------------------------------------------------------------

    def rqlited_reports(self, kind: type, incarnation: str = DATABASE, **fields: Any) -> Output:
        """Give the engine an input about the current run of rqlited, unless ``run`` is given."""
        current = {"run": self.state.replicas[incarnation].process.run}
        return self.step(kind, incarnation, **current | fields)

    def rqlited_becomes_ready(self, incarnation: str = DATABASE, **fields: Any) -> Output:
        """Report that rqlited serves: by default as a follower, with all members as voters."""
        members = self.state.replicas[incarnation].record.members
        usual = {"applied": 9, "voters": voters(incarnation, members), "leader": False}
        return self.rqlited_reports(ip.ProcessReady, incarnation, **usual | fields)

    def probe_returns(self, incarnation: str = DATABASE, **fields: Any) -> Output:
        """Report the result of the latest probe. By default it succeeds, and finds the same leader,
        voters and applied index that the engine knows."""
        process = self.state.replicas[incarnation].process
        usual = {
            "token": process.probe[0],
            "ok": True,
            "applied": process.applied,
            "leader": process.leader,
            "voters": process.voters,
        }
        return self.rqlited_reports(ip.Probed, incarnation, **usual | fields)

    def rqlited_exits(self, cause: str, incarnation: str = DATABASE, **fields: Any) -> Output:
        """Report the exit of rqlited. With the cause ``stopped``, it is a clean one."""
        is_clean = cause == "stopped"
        usual = {"code": 0 if is_clean else 1, "cause": cause, "wal_empty": is_clean}
        return self.rqlited_reports(ip.ProcessExited, incarnation, **usual | fields)
