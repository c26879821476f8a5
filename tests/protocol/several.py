"""Runs several engines in a small world, in which a message takes a millisecond and rqlite is only
a set of running voters.

It serves the tests that need more than one node. The simulator covers faults in more depth.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable
from typing import Any

from attrs import define, evolve, field

from protocol import effects as fx
from protocol import inputs as ip
from protocol.cluster import maintenance
from protocol.invariants import violations
from protocol.limits import MILLISECOND, SECOND
from protocol.node import Config, Node
from protocol.state import durable
from protocol.state.node import NodeState
from protocol.turn import Turn
from protocol.wire import codec
from protocol.wire.messages import Port
from protocol.wire.records import LogEnd

START = 40 * MILLISECOND
ELECTION = 300 * MILLISECOND
LAG = 50 * MILLISECOND


COPY_BYTES = 100 << 20
"""The disk space that a replica of any database needs."""


def only(kind: type, to: str = "") -> Callable[[str, str, Any], bool]:
    """Return a predicate for ``lose`` that matches this kind of message, optionally to one peer."""
    return lambda _sender, receiver, message: isinstance(message, kind) and to in ("", receiver)


@define
class Group:
    """The Raft group of one incarnation: its voters, its running members and its applied index."""

    voters: set[str] = field(factory=set)
    running: dict[str, tuple[str, int]] = field(factory=dict)
    """The peer and the run of each running member, by node id."""
    first: set[str] = field(factory=set)
    """The node ids of the initial voters that have never run."""
    generation: int = 1
    applied: int = 3
    moved_at: int = 0
    yields: set[str] = field(factory=set)
    """The node ids of the members that lead only if no other member can."""
    copies: dict[str, int] = field(factory=dict)
    """The applied index of each member when it was last read, by node id."""

    def applied_by(self, node_id: str, now: int) -> int:
        """Return this member's applied index. A follower applies an entry ``LAG`` after its commit,
        and only while the group has a leader."""
        if node_id == self.leader or (self.leader is not None and now >= self.moved_at + LAG):
            self.copies[node_id] = self.applied
        return self.copies.get(node_id, 0)

    def remove(self, peer: str, node_ids: tuple[str, ...]) -> tuple[bool, int]:
        """Remove these voters, if ``peer`` is the leader and a majority of the others is running.
        Return whether that succeeded, and the applied index afterwards."""
        left = self.voters - set(node_ids)
        if (
            self.leader is None
            or self.running[self.leader][0] != peer
            or 2 * len(left & self.running.keys()) <= len(left)
        ):
            return False, 0
        self.voters = left
        self.applied += 1
        return True, self.applied

    @property
    def leader(self) -> str | None:
        alive = sorted(self.voters & self.running.keys())
        if len(alive) <= len(self.voters) // 2:
            return None
        return next((node_id for node_id in alive if node_id not in self.yields), alive[0])


@define
class Machine:
    peer: str
    config: Config
    rows: dict[str, bytes] = field(factory=dict)
    node: Node | None = None
    offset: int = 0


class Several:
    """A cluster of ``count`` nodes, which the first node founds.

    ``up`` names the nodes that are booted at once, by default all. A message is lost if its
    (sender, receiver) pair is in ``cut``, or if ``lose(sender, receiver, message)`` is true.
    """

    def __init__(
        self, count: int, rf: int = 3, up: tuple[str, ...] | None = None, **settings: Any
    ) -> None:
        peers = tuple(f"p{i}" for i in range(1, count + 1))
        self.founder = peers[0]
        base = Config(
            "p1",
            raft=7001,
            cluster="c",
            replication_factor=rf,
            health_interval=SECOND,
            **{"hibernation_timeout": 5 * SECOND, **settings},
        )
        self.machines = {
            p: Machine(
                p,
                evolve(
                    base,
                    peer=p,
                    host=f"h{p}",
                    gateway=f"{p}:8443",
                    fingerprint=p.encode().ljust(32),
                ),
            )
            for p in peers
        }
        self.now = 0
        self.queue: list[tuple[int, int, Callable[[], None]]] = []
        self.order = 0
        self.groups: dict[str, Group] = {}
        self.cut: set[tuple[str, str]] = set()
        self.lose: Callable[[str, str, Any], bool] = lambda _from, _to, _message: False
        self.copies: Callable[[str], bytes] = lambda _peer: b"alike"
        """Returns the digest of a member's replica."""
        self.delays: Callable[[], tuple[int, ...]] = lambda: (MILLISECOND,)
        """Returns the delay of each delivery of a message. Several delays duplicate the message."""
        self.answers: dict[int, fx.Answer | fx.Route] = {}
        self.believed: dict[str, tuple[bytes, ...]] = {}
        """The certificates that each peer's gateway worker was last told to trust."""
        self.keys: dict[str, dict[str, bool]] = {}
        """For each peer, whether each API key that its gateway worker knows is valid, by key id."""
        self.complete: dict[str, bool] = {}
        """For each peer, whether its gateway worker was told that it has all keys."""
        self.sealed_copies: dict[str, fx.SealedCopy] = {}
        """The latest ``SealedCopy`` that each peer's gateway worker has received."""
        self.described: list[tuple[str, fx.Described]] = []
        self.requests = 0
        self.log: list[tuple[int, str, Any]] = []
        self.broadcasts = 0
        self.halted: dict[str, str] = {}
        """The reason for which each halted machine's engine ended its process."""
        self.sent: list[tuple[str, int]] = []
        """The kind and the size in bytes of every message that was put on the wire."""
        self.written: list[str] = []
        """The keys of all rows that were written or deleted."""
        self.wiped: set[str] = set()
        """Peers that still have their store, but no data of any database."""
        self.trash: set[tuple[str, str]] = set()
        """The (peer, incarnation) pairs whose data was removed or set aside."""
        self.without_origin: set[str] = set()
        """Peers that fail to fetch an origin."""
        self.fetch_slowly: set[str] = set()
        """Peers that take a second to fetch an origin."""
        self.start_times: dict[str, int] = {}
        """How long rqlited takes to start on a peer (µs), if that is not ``START``."""
        self.foreign: set[str] = set()
        self.damaged: set[str] = set()
        """Peers on whose data rqlited crashes at every restart."""
        self.stepped: set[str] = set()
        """Peers that have taken a step, so that their rows must be compared with their state."""
        self.terminated: set[tuple[Any, str, int]] = set()
        """Runs that were told to stop, perhaps before they were up."""
        self.checks_ports = True
        """Whether a node that boots and its peers find each other's ports open at once."""
        for peer in peers if up is None else up:
            self.boot(peer)

    # The simulated world.

    def later(self, delay: int, what: Callable[[], None]) -> None:
        self.order += 1
        heapq.heappush(self.queue, (self.now + delay, self.order, what))

    def run(self, microseconds: int) -> None:
        end = self.now + microseconds
        while True:
            ticks = [
                (node.deadline - m.offset, m.peer)
                for m in self.machines.values()
                if (node := m.node) is not None and node.deadline is not None
            ]
            tick = min(ticks, default=(end + 1, ""))
            event = self.queue[0][0] if self.queue else end + 1
            if min(tick[0], event) > end:
                break
            if tick[0] <= event:
                self.now = max(self.now, tick[0])
                self.step(tick[1], ip.Tick)
            else:
                self.now, _, what = heapq.heappop(self.queue)
                what()
        self.now = end
        stepped, self.stepped = self.stepped, set()
        for machine in self.machines.values():
            if machine.node is not None and machine.peer in stepped:
                unwritten = list(
                    durable.violations(machine.node.state, machine.rows, codec.decode_row)
                )
                assert not unwritten, (machine.peer, unwritten)

    def boot(self, peer: str) -> None:
        machine = self.machines[peer]
        machine.node = Node(machine.config)
        rows = tuple(sorted(machine.rows.items()))
        self.step(
            peer,
            ip.Boot,
            entropy=f"{peer}{self.now}".encode().ljust(32, b"."),
            rows=rows,
            found=peer == self.founder,
        )
        if peer == self.founder:
            self.founder = ""  # a cluster is founded once
        self.keys[peer] = {}
        self.step(peer, ip.WorkerJoined, worker=1)
        for other in self.machines.values():
            if other.node is not None and other.peer != peer and self.checks_ports:
                self.check_ports(peer, other.peer)
                self.check_ports(other.peer, peer)

    def check_ports(self, source: str, target: str, *closed: Port) -> None:
        """Let ``source`` find all ports of ``target`` open, except those in ``closed``."""
        if (node := self.machines[target].node) is not None:
            process = node.state.process
            self.step(source, ip.PortsChecked, peer=target, process=process, closed=closed)

    def crash(self, peer: str) -> None:
        """Stop the machine, including its node and its rqlited processes."""
        self.machines[peer].node = None
        for group in self.groups.values():
            for node_id in [
                node_id for node_id, (owner, _run) in group.running.items() if owner == peer
            ]:
                del group.running[node_id]

    def partition(self, *side: str) -> None:
        others = set(self.machines) - set(side)
        self.cut = {(a, b) for a in side for b in others} | {(b, a) for a in side for b in others}

    def step(self, peer: str, kind: Callable[..., Any], /, **fields: Any) -> None:
        machine = self.machines[peer]
        if machine.node is None:
            return
        node = machine.node
        self.stepped.add(peer)
        effects = node.step(kind(now=self.now + machine.offset, **fields))
        self.written += [write.key for write in effects.writes]
        for write in effects.writes:
            if write.value is None:
                machine.rows.pop(write.key, None)
            else:
                machine.rows[write.key] = write.value
        broken = list(violations(node.state))
        assert not broken, (peer, broken)
        self.log += [(self.now, peer, decision) for decision in effects.decisions]
        for action in effects.actions:
            self.execute(machine, action)
        for send in effects.sends:
            self.deliver(peer, send.to, send.message)
        self.broadcasts += sum(
            type(message).__name__ != "Heartbeat" for message in effects.broadcasts
        )
        for message in effects.broadcasts:
            for other in self.machines:
                if other != peer:
                    self.deliver(peer, other, message)

    def deliver(self, sender: str, to: str, message: Any) -> None:
        if to not in self.machines or (sender, to) in self.cut or self.lose(sender, to, message):
            return
        data = codec.encode(message)
        self.sent.append((type(message).__name__, len(data)))
        signer = self.machines[sender].config.peer
        for delay in self.delays():
            self.later(
                delay, lambda: self.step(to, ip.Received, sender=signer, message=codec.decode(data))
            )

    def execute(self, machine: Machine, action: Any) -> None:
        peer, node = machine.peer, machine.node
        assert node is not None

        def back(delay: int, kind: Callable[..., Any], **fields: Any) -> None:
            self.later(
                delay, lambda: self.step(peer, kind, **fields) if machine.node is node else None
            )

        match action:
            case fx.RemoveReplica():
                self.trash.add((peer, action.incarnation))
            case fx.Fetch(request, _, incarnation):
                error = "history lacks it" if peer in self.without_origin else ""
                delay = START + SECOND if peer in self.fetch_slowly else START
                back(delay, ip.Fetched, request=request, incarnation=incarnation, error=error)
            case fx.ReadLogEnd(request, _, incarnation, generation):
                group, end = self.groups.get(incarnation), None
                if group and group.generation == generation and peer not in self.wiped:
                    end = LogEnd(generation, 2, group.applied)
                back(MILLISECOND, ip.LogEndRead, request=request, incarnation=incarnation, end=end)
            case fx.Start(mode="bootstrap"):
                group, number = self.groups.get(action.incarnation), action.generation.number
                if number > 1:
                    self.wiped.discard(peer)
                    self.trash.discard((peer, action.incarnation))
                if group is None or group.generation < number:
                    first = {node_id for node_id, _ in action.voters}
                    self.groups[action.incarnation] = Group(
                        set(first), first=first, generation=number
                    )
                ended = {"code": None, "cause": "bootstrapped", "run": action.run}
                back(MILLISECOND, ip.ProcessExited, incarnation=action.incarnation, **ended)
            case fx.Start(mode="restart") if (peer, action.incarnation) in self.trash:
                dead = {"code": None, "cause": "data_missing", "wal_empty": False}
                back(
                    START, ip.ProcessExited, incarnation=action.incarnation, run=action.run, **dead
                )
            case fx.Start(mode="restart") if peer in self.damaged:
                dead = {"code": 1, "cause": "crashed", "wal_empty": False}
                back(
                    START, ip.ProcessExited, incarnation=action.incarnation, run=action.run, **dead
                )
            case fx.Start() if peer in self.foreign or (
                peer in self.wiped and action.mode != "join"
            ):
                cause = "data_missing" if peer in self.wiped else "data_foreign"
                dead = {"code": None, "cause": cause, "wal_empty": False}
                back(
                    START, ip.ProcessExited, incarnation=action.incarnation, run=action.run, **dead
                )
            case fx.Start():
                group = self.groups.setdefault(action.incarnation, Group())
                if action.mode == "join":
                    self.wiped.discard(peer)
                    self.damaged.discard(peer)
                    self.trash.discard((peer, action.incarnation))
                delay = self.start_times.get(peer, START)
                self.later(delay, lambda: self.up(machine, node, action))
            case fx.Probe():
                group = self.groups[action.incarnation]
                back(MILLISECOND, ip.Probed, **self.probed(group, machine, action))
            case fx.RemoveVoters(incarnation, run, epoch, node_ids):
                ok, applied = self.groups[incarnation].remove(peer, node_ids)
                fields = {
                    "incarnation": incarnation,
                    "run": run,
                    "epoch": epoch,
                    "ok": ok,
                    "applied": applied,
                }
                back(MILLISECOND, ip.VotersRemoved, **fields)
            case fx.Snapshot():
                group = self.groups[action.incarnation]
                mine = [
                    node_id
                    for node_id, where in group.running.items()
                    if where == (peer, action.run)
                ]
                applied = group.applied_by(mine[0], self.now) if mine else 0
                back(
                    MILLISECOND,
                    ip.Snapshotted,
                    incarnation=action.incarnation,
                    run=action.run,
                    ok=True,
                    applied=applied,
                )
            case fx.Contents():
                group = self.groups[action.incarnation]
                mine = [
                    node_id
                    for node_id, where in group.running.items()
                    if where == (peer, action.run)
                ]
                read = self.copies(peer)
                fields = {
                    "incarnation": action.incarnation,
                    "run": action.run,
                }
                applied = group.applied_by(mine[0], self.now) if mine else 0
                back(
                    MILLISECOND,
                    ip.ContentsRead,
                    **fields,
                    applied=applied,
                    digest=read if mine else b"",
                )
            case fx.Terminate() if (node, action.incarnation, action.run) in self.terminated:
                pass  # a process ends once
            case fx.Terminate():
                group = self.groups[action.incarnation]
                self.terminated.add((node, action.incarnation, action.run))
                mine = [
                    node_id
                    for node_id, where in group.running.items()
                    if where == (peer, action.run)
                ]
                for node_id in mine:
                    del group.running[node_id]
                back(
                    10 * MILLISECOND,
                    ip.ProcessExited,
                    incarnation=action.incarnation,
                    run=action.run,
                    code=0,
                    cause="stopped",
                    wal_empty=True,
                )
            case fx.Gate():
                back(
                    MILLISECOND,
                    ip.GateAck,
                    worker=1,
                    incarnation=action.incarnation,
                    revision=action.revision,
                    in_flight=0,
                )
            case fx.Answer() | fx.Route():
                assert action.request not in self.answers
                self.answers[action.request] = action
            case fx.Described():
                self.described.append((peer, action))
            case fx.Halt():
                self.halted[peer] = action.reason
                self.later(0, lambda: self.crash(peer))
            case fx.SealedCopy():
                self.sealed_copies[peer] = action
                if not action.open and action.incarnation:
                    done = {
                        "incarnation": action.incarnation,
                        "revision": action.revision,
                        "in_flight": 0,
                    }
                    back(MILLISECOND, ip.SealedAck, worker=action.worker, **done)
            case fx.TrustGateways():
                self.believed[peer] = action.fingerprints
            case fx.Keys():
                self.keys.setdefault(peer, {}).update(
                    {key.id: not key.revoked for key in action.keys}
                )
                self.complete[peer] = action.complete
            case _:
                pass

    def probed(self, group: Group, machine: Machine, probe: fx.Probe) -> dict[str, Any]:
        me = next(
            (node_id for node_id, where in group.running.items() if where[0] == machine.peer), None
        )
        ok = me is not None and (group.leader is not None or not probe.strong)
        if ok and probe.strong:
            group.applied, group.moved_at = group.applied + 1, self.now
        return {
            "incarnation": probe.incarnation,
            "run": probe.run,
            "token": probe.token,
            "ok": ok,
            "applied": group.applied_by(me, self.now) if me is not None else 0,
            "leader": ok and group.leader == me,
            "voters": tuple(sorted(group.voters)),
            "size": COPY_BYTES,
        }

    def up(self, machine: Machine, node: Any, start: fx.Start) -> None:
        if machine.node is not node or (node, start.incarnation, start.run) in self.terminated:
            return
        group = self.groups[start.incarnation]
        running = [node_id for node_id, where in group.running.items() if where[0] == machine.peer]
        assert not running, f"two rqlited of {start.incarnation} on {machine.peer}"
        group.running[start.node_id] = (machine.peer, start.run)
        yields = maintenance.yields(Turn(node.state, self.now))
        (group.yields.add if yields else group.yields.discard)(start.node_id)
        if start.node_id in group.first:  # the first members come up together
            group.first.discard(start.node_id)
            self.later(2 * MILLISECOND, lambda: self.until_ready(machine, node, start))
        else:
            self.until_ready(machine, node, start)

    def until_ready(self, machine: Machine, node: Any, start: fx.Start) -> None:
        group = self.groups[start.incarnation]
        if machine.node is not node or group.running.get(start.node_id) != (
            machine.peer,
            start.run,
        ):
            return
        if group.leader is None:
            self.later(ELECTION // 3, lambda: self.until_ready(machine, node, start))
            return
        if start.votes:
            group.voters.add(start.node_id)
        self.step(
            machine.peer,
            ip.ProcessReady,
            incarnation=start.incarnation,
            run=start.run,
            applied=group.applied,
            voters=tuple(sorted(group.voters)),
            leader=group.leader == start.node_id,
            http=5001,
        )

    # Methods for tests.

    def query(
        self, peer: str, name: str = "users", forwarded: bool = False, elsewhere: bool = False
    ) -> int:
        self.requests += 1
        message_with = {"name": name, "forwarded": forwarded, "elsewhere": elsewhere}
        self.step(peer, ip.DatabaseRequest, request=self.requests, app="myapp", **message_with)
        return self.requests

    def read(self, peer: str) -> fx.SealedCopy:
        """Request a sealed read for this node's gateway worker, and return the engine's
        response."""
        self.sealed_copies.pop(peer, None)
        self.step(peer, ip.ReadSealed, worker=1, app="myapp", name="users")
        if peer not in self.sealed_copies:
            self.run(10 * MILLISECOND)  # The members confirm that the copy is current.
        return self.sealed_copies[peer]

    def twin(self, peer: str, copied: bool) -> str:
        """Start a second process under this peer's id, on a copy of its store or on an empty one.
        Return the name of its machine."""
        other = f"{peer}-twin"
        machine = self.machines[peer]
        self.machines[other] = Machine(other, machine.config, dict(machine.rows) if copied else {})
        self.boot(other)
        return other

    def retire(self, peer: str, whom: str) -> fx.Answer:
        """Retire ``whom`` by an operator's command on ``peer``, and return the answer."""
        return self.command(peer, ip.Retire, peer=whom)

    def command(self, peer: str, kind: Callable[..., Any], /, **fields: Any) -> fx.Answer:
        """Give ``peer`` an operator's command, and return its immediate answer."""
        self.requests += 1
        self.step(peer, kind, request=-self.requests, **fields)
        answer = self.answers[-self.requests]
        assert isinstance(answer, fx.Answer)
        return answer

    def state(self, peer: str) -> NodeState:
        node = self.machines[peer].node
        assert node is not None
        return node.state

    def syncing(self) -> set[str]:
        return {peer for peer, m in self.machines.items() if m.node and m.node.state.syncing}

    def problem(self, request: int) -> str | None:
        """Return the client's error, or None if its query may pass the local gate or go to one of
        :meth:`hops`."""
        assert request in self.answers, "the client has got no response"
        answer = self.answers[request]
        return answer.problem if isinstance(answer, fx.Answer) else None

    def hops(self, request: int) -> list[str]:
        """Return the members to which the query was routed, or none if it was answered locally."""
        answer = self.answers[request]
        return [hop.peer for hop in answer.hops] if isinstance(answer, fx.Route) else []

    def states(self) -> dict[str, str]:
        """Return the state of each member's replica, by peer. There must be only one database."""
        return {m.peer: v.state for m in self.machines.values() if m.node for v in m.node.view()}

    def phases(self) -> set[str]:
        return {
            r.phase for m in self.machines.values() if m.node for r in m.node.state.records.values()
        }

    def incarnations(self) -> set[str]:
        return {
            incarnation
            for m in self.machines.values()
            if m.node
            for incarnation in m.node.state.records
        }

    def events(self, event: str) -> list[str]:
        return [peer for _now, peer, decision in self.log if decision.event == event]

    def roots(self) -> set[bytes]:
        from protocol.cluster import digest

        return {digest.root(m.node.state) for m in self.machines.values() if m.node}

    def story(self) -> str:
        return "\n".join(
            f"{now / SECOND:8.3f} {peer} {d.database} {d.event} — {d.because} {d.invariant}"
            for now, peer, d in self.log
        )
