"""A simulated machine: decides which of its processes fail together.

A power loss ends everything. A killed node takes its workers and its rqlited processes with it.
A worker or an rqlited fails alone.
"""

from __future__ import annotations

from collections.abc import Mapping

from attrs import evolve

from protocol.cluster import health, upgrade
from protocol.inputs import DiskChanged, PortsChecked, RqlitedChecked
from protocol.turn import Turn
from protocol.wire.messages import Port
from protocol.wire.versions import Versions, directory_mismatch
from sim import timings
from sim.rqlite.disk import Backup
from sim.streams import between
from sim.world import wire
from sim.world.environment import Environment
from sim.world.network import Network
from sim.world.node import NodeProcess
from sim.world.site import NodeHandle, Observer, Settings, Site
from sim.world.worker import Worker


class Machine(Site):
    def __init__(
        self,
        world: Environment,
        sites: Mapping[str, Site],
        network: Network,
        checks: Observer,
        name: str,
        settings: Settings,
    ) -> None:
        super().__init__(world, sites, checks, name, settings)
        self.workers: dict[int, Worker] = {}
        """Every live worker process by its number, whether it has joined its node or not."""
        self.node: NodeProcess | None = None
        self.backup: Backup | None = None
        """The last backup that a scenario took of this machine's disk."""
        self.halted = False
        """Whether the node must stay stopped, as after the engine's effect ``Halt``. ``start_node``
        does nothing while this is set."""
        self._network = network
        self.host.needs_reserve = self._needs_reserve
        self.host.node_responds = lambda: self.responds

        self._worker_count = 0
        """The number of workers started so far, which is also the number of the newest one."""

    # The node's process.

    @property
    def responds(self) -> bool:
        node = self.node
        return node is not None and node.alive and node.booted and not node.paused

    def start_node(self) -> None:
        """Start the node, unless it runs already, is halted, or has a release that cannot use its
        data directory. The node kills the rqlited processes of an earlier node process before it
        boots its engine."""
        if self.halted or (self.node is not None and self.node.alive):
            return
        if (row := self.disk.rows.get(upgrade.KEY)) is not None:
            config = self.settings.config
            versions = Versions(config.release, *config.protocols)
            if reason := directory_mismatch(versions, wire.decode_row(row)):
                self.world.note(self.name, "", "the node does not start", reason)
                return
        self.node = NodeProcess(self, self._network, self.workers)
        if self.remembered is not None:
            # The inputs that were kept for the fault ``repeat`` refer to rqlited runs of the
            # earlier node process, so the new process must not get them.
            self.remembered.clear()
        took = between(self.streams["node"], timings.NODE_UP)
        self.host.after(self.node, took, took, self._kill_orphans, self.node)

    def _kill_orphans(self, node: NodeProcess) -> None:
        """Kill the rqlited processes of an earlier node process, and boot once they have exited."""
        if not node.alive:
            return
        for rqlited in list(self.processes.values()):
            rqlited.kill()
        if self.processes:
            self.schedule.after(10_000, self._kill_orphans, node)
        else:
            self._boot(node)

    def _boot(self, node: NodeProcess) -> None:
        for _ in range(self.settings.workers):
            self.start_worker(node)
        node.boot()
        if self.disk.short:
            self.check_disk()
        if not self.host.binary:
            self.check_rqlited()
        for other in self._others():
            for source, target in ((self, other), (other, self)):
                # A real node notices a closed port only when its connection attempt times out.
                delay = (
                    timings.PORT_CHECK[1]
                    if source.closed_ports(target)
                    else timings.FIRST_PORT_CHECK
                )
                self.schedule.after(delay, source.check_ports_of, target)

    def kill_node(self) -> None:
        """Kill the node with SIGKILL. Its workers end when they see that their channel is closed,
        and its rqlited processes are killed. A commit of its store that was under way may be
        lost."""
        node = self.node
        if node is None or not node.alive:
            return
        node.alive = False
        self.host.forget(node)
        self.disk.lose_unsynced()
        for rqlited in list(self.processes.values()):
            # A process that was spawned only just now survives as an orphan.
            if rqlited.began + timings.SPAWN <= self.schedule.now:
                rqlited.kill("crashed")
        for worker in list(self.workers.values()):
            self.schedule.after(between(self.streams["gateway"], timings.WORKER_EOF), worker.die)

    def pause_node(self) -> None:
        """Pause the node with SIGSTOP. Its channels to the workers stay open, so the workers notice
        only after ``CHANNEL_LEASE`` without a message."""
        node = self.node
        if node is not None and node.alive and not node.paused:
            node.pause()
            self.schedule.after(timings.CHANNEL_LEASE, self._expire_channel_leases, node)

    def _expire_channel_leases(self, node: NodeProcess) -> None:
        if node.alive and node.paused:
            for worker in self.workers.values():
                worker.lapse()

    def resume_node(self) -> None:
        node = self.node
        if node is not None and node.paused:
            node.resume()
            for worker in list(self.workers.values()):
                self.schedule.after(between(self.streams["gateway"], timings.CHANNEL), worker.renew)

    def crash(self) -> None:
        """Cut the machine's power, so that all its processes end at once."""
        self.kill_node()
        for rqlited in list(self.processes.values()):
            rqlited.kill("crashed")
        for worker in list(self.workers.values()):
            worker.die()
        self.disk.lose_power()

    def wipe(self, whole: bool = True) -> None:
        """Cut the machine's power, and empty its disk. The node's identity is kept elsewhere, so it
        survives. If ``whole`` is false, the node's store survives too."""
        self.crash()
        self.lost_data = True
        self.disk.wipe(whole)
        self.checks.wiped(self)

    def roll_back(self, backup: Backup, whole: bool) -> None:
        """Cut the machine's power, and restore the node's store from a backup (P62). If ``whole``
        is true, the replicas are restored too."""
        self.crash()
        self.lost_data = True
        self.disk.restore(backup, whole)
        self.checks.wiped(self)
        self.checks.roll_back(self)

    def stop_node(self) -> None:
        """Stop the node with SIGTERM. Its workers first finish the queries in flight, within a time
        limit, and exit. Then its rqlited processes stop."""
        node = self.node
        if node is None or not node.alive:
            return
        node.alive = False
        self.host.forget(node)
        self.disk.lose_unsynced()
        for worker in list(self.workers.values()):
            worker.stop()
        self._stop_rqlited()

    def forces_handover(self, incarnation: str) -> bool:
        handover = self.node.engine.state.handovers.get(incarnation) if self.node else None
        return handover is not None and handover.forced

    def halt_node(self, node: NodeHandle) -> None:
        """Stop the node permanently, even if a fault or a supervisor would restart it (P63,
        P64)."""
        if node.alive and node is self.node:
            self.halted = True
            self.stop_node()

    def replace_disk(self, node: NodeHandle) -> None:
        """Restart the machine with an empty disk, as an operator does when a node has halted
        because its disk was rolled back (P71). Unlike a real node, it keeps its peer id, so nobody
        has to retire it."""
        if node.alive and node is self.node:
            self.world.note(self.name, "", "an operator gives the machine an empty disk")
            self.wipe()
            self.start_node()

    def _stop_rqlited(self) -> None:
        if self.workers:
            self.schedule.after(10_000, self._stop_rqlited)
            return
        for rqlited in list(self.processes.values()):
            rqlited.terminate("node stops")
            self.schedule.after(self.settings.config.stop_timeout, rqlited.kill)

    # Workers.

    def start_worker(self, node: NodeHandle) -> None:
        self._worker_count += 1
        self.workers[self._worker_count] = Worker(self, node, self._worker_count)

    def worker_exited(self, number: int) -> None:
        """Remove a worker whose process has exited. A moment later the node reaps it and starts
        another."""
        worker = self.workers.pop(number)
        self.count_accepting()
        took = between(self.streams["gateway"], timings.EXIT_SEEN)
        self.schedule.after(took, self._reap_worker, worker)

    def _reap_worker(self, worker: Worker) -> None:
        node = worker.node
        if node.alive:
            node.worker_left(worker.number)
        # Check again that the node is alive, because a fault at the moment ``WorkerLeft`` may have
        # killed it.
        if node.alive:
            self.start_worker(node)

    def hang_worker(self, worker: Worker) -> None:
        """Pause a worker with SIGSTOP. The node kills the worker if it is still paused after
        ``CHANNEL_LEASE``."""
        worker.pause()
        self.schedule.after(timings.CHANNEL_LEASE, self._kill_if_hung, worker)

    def _kill_if_hung(self, worker: Worker) -> None:
        if worker.alive and worker.paused and worker.node.alive:
            worker.die()

    def count_accepting(self) -> None:
        self.accepting = [
            worker for worker in self.workers.values() if worker.serving and not worker.paused
        ]

    def check_disk(self) -> None:
        """Report the disk's state to the engine. If the disk is full, also kill the members of
        replicated databases, because a statement may have failed on them (P37)."""
        self.disk.rejects_writes = self.disk.short
        if self.node is not None and self.node.alive:
            self.node.feed(DiskChanged, self.disk.full or self.disk.short)
            for rqlited in list(self.processes.values()):
                if self.disk.full and not self.node.paused and rqlited.start.sources:
                    rqlited.kill("disk")

    def _needs_reserve(self, incarnation: str) -> bool:
        if self.node is None:
            return False
        state = self.node.engine.state
        record = state.records.get(incarnation)
        return record is not None and health.needs_reserve(Turn(state, self.clock()), record)

    def check_rqlited(self) -> None:
        """Report to the engine whether rqlited can be started (P78)."""
        if self.node is not None and self.node.booted:
            self.node.feed(RqlitedChecked, "" if self.host.binary else "binary_missing")

    def _others(self) -> list[Machine]:
        """Return the other machines of this network on which a node has been started."""
        machines = [site for site in self.sites.values() if isinstance(site, Machine)]
        return [
            other
            for other in machines
            if other.peer != self.peer and other.node is not None
            if other.settings.swarm == self.settings.swarm
        ]

    def closed_ports(self, other: Machine) -> tuple[Port, ...]:
        """Return the ports of ``other`` to which this machine cannot connect."""
        closed: list[Port] = []
        if self.host.firewall in ("out", "both") or other.host.firewall in ("in", "both"):
            closed.append("raft")
        if other.host.gateway_closed:
            closed.append("gateway")
        return tuple(closed)

    def check_ports_of(self, other: Machine) -> None:
        """Report to this node's engine which ports of the machine ``other`` are unreachable from
        here (P78)."""
        if self.node is not None and self.node.booted and other.node is not None:
            process = other.node.engine.state.process
            self.node.feed(PortsChecked, other.peer, process, self.closed_ports(other))

    def check_ports(self) -> None:
        for other in self._others():
            self.check_ports_of(other)

    def readdress(self, port: bool) -> None:
        """Cut the machine's power, and change its address (P79). If ``port`` is true, it gets
        another Raft port, and otherwise another host."""
        self.crash()
        if port:
            self.host.port += 1
        else:
            self.host.address += "'"
        config = evolve(self.settings.config, host=self.host.address, raft=self.host.port)
        self.settings = evolve(self.settings, config=config)

    def state_of_name(self, internal: str) -> str:
        """Return the state of a database on this node, given its internal name. The result is
        ``absent`` if the node has no replica, and ``down`` if no node runs here."""
        if self.node is None or not self.node.alive or not self.node.booted:
            return "down"
        state = self.node.engine.state
        replicas = [
            state.replicas.get(incarnation) for incarnation in state.by_name.get(internal, ())
        ]
        return next((replica.state for replica in replicas if replica is not None), "absent")
