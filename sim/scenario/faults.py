"""Injects the faults and operator commands of a scenario.

A fault affects only the process, disk or link that it names. ``heal`` ends them all, so that
liveness can be checked afterwards.

A fault has *fired* when its time or moment has come, and it has found its target. A fault that
waits for the next start, statement or put is only *armed* then. It has fired once it has hit one.

A *moment* is a named event of the protocol (:mod:`sim.world.moments`), and a *put* is an upload to
the backup bucket. The *story* is the readable log of the run.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable
from typing import Any, Final, cast

from attrs import evolve

from protocol.ids import DatabaseName
from protocol.inputs import (
    CreateFrom,
    CreateKey,
    Decommission,
    DropDatabase,
    FinalizeUpgrade,
    Recover,
    Restore,
    Retire,
    RevokeKey,
    RevokeTokens,
    SetLimits,
    SetPreference,
    Stopping,
)
from protocol.limits import MILLISECOND, SECOND, STOP_DEADLINE
from protocol.wire.records import Origin, Record
from sim import timings
from sim.rqlite.host import StartFault, StartFaultKind
from sim.rqlite.rqlited import Rqlited
from sim.scenario import forks
from sim.scenario.scenario import ALL, Fault, Moment
from sim.scenario.writer import duration
from sim.streams import between
from sim.world import paths, releases
from sim.world.machine import Machine
from sim.world.moments import Trigger
from sim.world.network import NORMAL, Conditions, Link, links
from sim.world.node import NodeProcess
from sim.world.world import World

STOP_POLL: Final = 50 * MILLISECOND
"""The interval, in µs, at which a node that has got SIGTERM checks whether its engine lets it
exit."""
NO_TARGET: Final = "no target"
"""The reason that the output shows for a fault which had nothing to act on, such as a kill without
a running process. Such a fault does not count as fired."""


def internal_of(database: str) -> str:
    """Return the internal name of the database ``app/name``. An empty name stays empty."""
    return DatabaseName(*database.split("/", 1)).internal if database else ""


def key_of(label: str) -> tuple[str, bytes]:
    """Return the id and the SHA-256 digest of the API key that a scenario calls ``label``."""
    digest = hashlib.sha256(f"the API key {label}".encode()).digest()
    return digest.hex()[:8], digest


def _booted_node(machine: Machine) -> NodeProcess | None:
    """Return the machine's node if it is running and has booted, so that it accepts commands."""
    node = machine.node
    return node if node is not None and node.alive and node.booted else None


def _signal_reason(machine: Machine, name: str) -> str:
    """Return the reason to show in the output for a signal to the machine's node: the signal's
    ``name``, or ``NO_TARGET`` if the node is not running."""
    return name if machine.node is not None and machine.node.alive else NO_TARGET


def _last_record(machine: Machine, database: str) -> Record | None:
    """Return the record of the database ``app/name`` that the machine's newest node process has,
    even if that process has ended. Returns None if it has no such record."""
    engine = machine.node.engine if machine.node is not None else None
    incarnation = engine.incarnation(*database.split("/", 1)) if engine is not None else None
    return (
        engine.state.records[incarnation]
        if engine is not None and incarnation is not None
        else None
    )


class Faults:
    """Holds all faults of one scenario, and injects each when its time or moment comes."""

    def __init__(self, world: World, faults: tuple[Fault, ...]) -> None:
        self._world = world
        self._healed = False
        self._ends: dict[tuple[str, str], int] = {}
        """Maps a machine's name and a verb to the time at which the last such fault ends."""
        self._commands = 0
        """The number of operator commands so far. The n-th command has the request id -n."""
        self._faults = faults
        self._fired: set[Fault] = set()
        self._armed: list[tuple[Fault, Callable[[], bool]]] = []
        """The faults that take effect only at a later start, statement or put. Each comes with a
        function that returns whether that has happened."""
        self._added: Counter[str] = Counter()
        """The name of each counter of pending failures → how many failures all faults together have
        added to it."""
        for fault in faults:
            name = fault.node or next(iter(world.machines))
            for machine in world.machines.values() if name == ALL else (world.machines[name],):
                if fault.verb == "repeat":
                    machine.remembered = {}
                if isinstance(fault.at, Moment):
                    self._await(machine, fault, fault.at)
                else:
                    world.schedule.at(fault.at, self._inject, machine, fault)

    def _await(self, machine: Machine, fault: Fault, moment: Moment) -> None:
        def then() -> None:
            if moment.after:
                self._world.schedule.after(moment.after, self._inject, machine, fault)
            else:
                self._inject(machine, fault)

        database = internal_of(fault.database) if moment.event and moment.event != "Write" else ""
        self._world.moments.wait(Trigger(moment.event, moment.nth, then, machine.name, database))

    def _inject(self, machine: Machine, fault: Fault) -> None:
        if not self._healed:
            INJECTORS[fault.verb](self, machine, fault)

    def _note(self, machine: Machine, fault: Fault, event: str, because: str = "") -> None:
        """Add a fault to the story, and count it as fired unless ``because`` is ``NO_TARGET``."""
        self._world.note(machine.name, internal_of(fault.database), event, because)
        if because != NO_TARGET:
            self._fire(fault)

    def _fire(self, fault: Fault) -> None:
        self._fired.add(fault)
        if self._world.paths is not None:
            self._world.paths[paths.fault(fault.verb, fault.target)] += 1

    def _arm(self, machine: Machine, fault: Fault, event: str, hit: Callable[[], bool]) -> None:
        """Add a fault to the story that takes effect only later. It counts as fired if ``hit``
        returns true when the scenario ends."""
        self._world.note(machine.name, internal_of(fault.database), event)
        self._armed.append((fault, hit))

    def _arm_counter(
        self, machine: Machine, fault: Fault, event: str, counter: str, left: Callable[[], int]
    ) -> None:
        """Arm a fault that adds its ``times`` to a counter of pending failures. ``left`` returns
        how many failures are still pending. Those of earlier faults are used up first, so this
        fault has fired only when more than those have been used."""
        earlier = self._added[counter]
        self._added[counter] += fault.times
        self._arm(machine, fault, event, lambda: self._added[counter] - left() > earlier)

    def _disarm(self) -> None:
        """Count those armed faults as fired that have taken effect, and forget all armed faults."""
        for fault, hit in self._armed:
            if hit():
                self._fire(fault)
        self._armed.clear()

    def unfired(self) -> list[Fault]:
        """Return the faults that have had no effect. Call this when the run is over. For a fault
        with ``node: all``, an effect on one node suffices."""
        self._disarm()
        return [fault for fault in self._faults if fault not in self._fired]

    def _after(self, delay: int, call: Callable[[], object]) -> None:
        self._world.schedule.after(delay, call)

    def _until(self, machine: Machine, fault: Fault, on_end: Callable[[], object]) -> None:
        """Call ``on_end`` when the fault ends. If several faults with the same verb overlap on one
        machine, they all end with the one that ends last."""
        kind = (machine.name, fault.verb)
        now = self._world.schedule.now
        self._ends[kind] = max(self._ends.get(kind, 0), now + fault.lasts)

        def then() -> None:
            if self._world.schedule.now >= self._ends[kind]:
                on_end()

        self._after(fault.lasts, then)

    def heal(self) -> None:
        """End all faults: resume processes, repair disks and links, and start all nodes."""
        self._healed = True
        self._disarm()
        self._world.network.heal()
        bucket = self._world.bucket
        bucket.down = False
        bucket.slowness = 1
        bucket.lost_answers = 0
        bucket.lost_puts = 0
        for twin in self._world.twins.values():
            twin.crash()
            # The second machine with this peer id (the twin) stays down, as if an operator had
            # found out which of the two is the right one.
            twin.halted = True
            self._world.machines[twin.peer].halted = False
        for machine in self._world.machines.values():
            machine.host.start_faults.clear()
            machine.host.binary = True
            machine.host.failing_statements = 0
            machine.disk.full = False
            machine.disk.slowness = 1
            machine.disk.short = False
            machine.host.firewall = ""
            machine.host.gateway_closed = False
            machine.resume_node()
            for worker in list(machine.workers.values()):
                worker.resume()
            for rqlited in list(machine.processes.values()):
                rqlited.resume()
            if machine.node is None or not machine.node.alive:
                machine.start_node()
        self._world.groups.disturbed()
        for machine in self._world.machines.values():
            state = machine.node.engine.state if machine.node is not None else None
            if state is not None and state.disk_short:
                machine.check_disk()
            if state is not None and state.rqlited_error:
                machine.check_rqlited()
            if state is not None and state.blocked:
                machine.check_ports()

    # The methods below inject the faults. ``INJECTORS`` maps each verb to its method.

    def _victim(self, machine: Machine, fault: Fault) -> Rqlited | None:
        if fault.database:
            return machine.running(internal_of(fault.database))
        return next(iter(machine.processes.values()), None)

    def kill(self, machine: Machine, fault: Fault) -> None:
        if fault.target == "node":
            self._note(machine, fault, "the node is killed", _signal_reason(machine, "SIGKILL"))
            machine.kill_node()
            self._restart_later(machine, fault)
        elif fault.target == "worker":
            worker = next(iter(machine.workers.values()), None)
            self._note(machine, fault, "a worker is killed", "SIGKILL" if worker else NO_TARGET)
            if worker is not None:
                worker.die()
        else:
            rqlited = self._victim(machine, fault)
            self._note(machine, fault, "rqlited is killed", "SIGKILL" if rqlited else NO_TARGET)
            if rqlited is not None:
                rqlited.kill("crashed")

    def _restart_later(self, machine: Machine, fault: Fault) -> None:
        """Start the machine's node again after the time ``fault.back``, unless that is None."""
        if fault.back is not None:
            self._after(fault.back, lambda: self._start_again(machine))

    def _start_again(self, machine: Machine) -> None:
        if machine.node is None or not machine.node.alive:
            self._world.note(machine.name, "", "the node is started again")
            machine.start_node()

    def pause(self, machine: Machine, fault: Fault) -> None:
        event = f"{fault.target} stops for {duration(fault.lasts)}"
        if fault.target == "node":
            self._note(machine, fault, event, _signal_reason(machine, "SIGSTOP"))
            machine.pause_node()
            self._after(fault.lasts, machine.resume_node)
            return
        if fault.target == "worker":
            worker = next(
                (worker for worker in machine.workers.values() if not worker.paused), None
            )
            self._note(machine, fault, event, "SIGSTOP" if worker else NO_TARGET)
            if worker is not None:
                machine.hang_worker(worker)
                self._after(fault.lasts, worker.resume)
            return
        rqlited = self._victim(machine, fault)
        self._note(machine, fault, event, "SIGSTOP" if rqlited else NO_TARGET)
        if rqlited is not None and not rqlited.frozen:
            rqlited.pause()
            self._after(fault.lasts, rqlited.resume)

    def crash(self, machine: Machine, fault: Fault) -> None:
        self._note(machine, fault, "the machine loses power")
        machine.crash()
        self._restart_later(machine, fault)

    def wipe(self, machine: Machine, fault: Fault) -> None:
        if fault.target == "store":
            self._note(machine, fault, "the machine loses power and the store of its node")
            machine.roll_back(evolve(machine.disk.backup(), rows={}), whole=False)
            self._restart_later(machine, fault)
            return
        whole = fault.target == "disk"
        consequence = (
            "an empty disk takes its place" if whole else "only the store of its node is left"
        )
        self._note(machine, fault, "the machine loses power and its disk", consequence)
        machine.wipe(whole)
        self._restart_later(machine, fault)

    def backup(self, machine: Machine, fault: Fault) -> None:
        self._note(machine, fault, "its disk is backed up")
        machine.backup = machine.disk.backup()

    def rollback(self, machine: Machine, fault: Fault) -> None:
        whole = fault.target == "disk"
        consequence = f"its {fault.target} is restored from the backup"
        if fault.target == "databases":
            consequence = "its databases are restored from the backup"
        event = "the machine loses power and is rolled back"
        self._note(machine, fault, event, NO_TARGET if machine.backup is None else consequence)
        if machine.backup is None:
            return
        if fault.target == "databases":
            machine.roll_back(evolve(machine.backup, rows=machine.disk.rows), whole=True)
        else:
            machine.roll_back(machine.backup, whole)
        self._restart_later(machine, fault)

    def damage(self, machine: Machine, fault: Fault) -> None:
        closed = [directory for directory in machine.disk.directories.values() if not directory.pid]
        closed += machine.disk.origin_files.values()
        event = "somebody overwrites the files of its hibernating databases"
        self._note(machine, fault, event, "" if closed else NO_TARGET)
        for directory in closed:
            directory.opens += 1
            directory.torn = True

    def clone(self, machine: Machine, fault: Fault) -> None:
        self._note(
            machine,
            fault,
            "the machine loses power",
            f"it comes back with a copy of {fault.source}'s store",
        )
        machine.roll_back(self._world.machines[fault.source].disk.backup(), whole=False)
        self._restart_later(machine, fault)

    def start(self, machine: Machine, fault: Fault) -> None:
        if machine.node is not None and machine.node.engine.state.stopping:
            # An operator who does not want to wait for the exit sends a second SIGTERM.
            machine.stop_node()
        up = machine.node is not None and machine.node.alive
        self._note(machine, fault, "the node is started", NO_TARGET if up else "")
        machine.start_node()

    def stop(self, machine: Machine, fault: Fault) -> None:
        self._note(machine, fault, "the node is stopped", _signal_reason(machine, "SIGTERM"))
        node = machine.node
        back_at = self._world.schedule.now + (fault.back or 0)

        def exit_when_ready() -> None:
            if node is not None and node.alive:
                if not node.engine.state.may_exit and self._world.schedule.now < deadline:
                    self._after(STOP_POLL, exit_when_ready)
                    return
                machine.stop_node()
            if fault.back is not None:
                delay = max(0, back_at - self._world.schedule.now)
                self._after(delay, lambda: self._start_again(machine))

        deadline = self._world.schedule.now + STOP_DEADLINE + SECOND
        if node is not None and node.alive:
            node.feed(Stopping)
        exit_when_ready()

    def install(self, machine: Machine, fault: Fault) -> None:
        self._note(machine, fault, f"the {fault.target} release is installed")
        machine.stop_node()
        config = releases.installed(machine.settings.config, fault.target)
        machine.settings = evolve(machine.settings, config=config)
        machine.halted = False
        self._restart_later(machine, fault)

    def finalize(self, machine: Machine, fault: Fault) -> None:
        self._command(machine, fault, "finalizes the upgrade", FinalizeUpgrade)

    def fail(self, machine: Machine, fault: Fault) -> None:
        if fault.target == "start":
            self.start_fault(machine, fault)
            return
        event = f"the next {fault.times} statements that a follower applies here fail in SQLite"
        host = machine.host
        self._arm_counter(machine, fault, event, machine.name, lambda: host.failing_statements)
        machine.host.failing_statements += fault.times

    def start_fault(self, machine: Machine, fault: Fault) -> None:
        kinds: dict[tuple[str, str], tuple[StartFaultKind, str]] = {
            ("fail", "start"): ("fail", f"its next {fault.times} starts will fail: {fault.cause}"),
            ("hang", "start"): ("hang", f"its next {fault.times} starts will hang"),
            ("slow", "start"): ("slow", f"its next {fault.times} starts will restore for long"),
        }
        kind, event = kinds[fault.verb, fault.target]
        pending = StartFault(kind, internal_of(fault.database) or None, fault.cause, fault.lasts)
        machine.host.start_faults += [pending] * fault.times

        def hit() -> bool:
            return sum(other is pending for other in machine.host.start_faults) < fault.times

        self._arm(machine, fault, event, hit)

    def hang(self, machine: Machine, fault: Fault) -> None:
        if fault.target == "start":
            self.start_fault(machine, fault)
            return
        self._note(machine, fault, f"the disk hangs for {duration(fault.lasts)}")
        until = self._world.schedule.now + fault.lasts
        machine.host.hung_until = max(machine.host.hung_until, until)

    def slow(self, machine: Machine, fault: Fault) -> None:
        if fault.target == "start":
            self.start_fault(machine, fault)
            return
        self._note(
            machine, fault, f"the disk is {fault.factor} times slower for {duration(fault.lasts)}"
        )
        machine.disk.slowness = fault.factor

        def end() -> None:
            machine.disk.slowness = 1

        self._until(machine, fault, end)

    def fill(self, machine: Machine, fault: Fault) -> None:
        state = "full" if fault.target == "disk" else "below its reserve"
        self._note(machine, fault, f"the disk is {state} for {duration(fault.lasts)}")
        machine.disk.full |= fault.target == "disk"
        machine.disk.short |= fault.target == "reserve"
        self._after(int(machine.streams["node"].random() * timings.BOUNDS_POLL), machine.check_disk)

        def end() -> None:
            machine.disk.full = machine.disk.short = False
            machine.check_disk()
            self._start_again(machine)

        self._until(machine, fault, end)

    def remove(self, machine: Machine, fault: Fault) -> None:
        self._note(machine, fault, f"rqlited cannot be executed for {duration(fault.lasts)}")
        machine.host.binary = False
        self._after(timings.HEALTH_POLL, machine.check_rqlited)

        def end() -> None:
            machine.host.binary = True
            self._after(timings.HEALTH_POLL, machine.check_rqlited)

        self._until(machine, fault, end)

    def firewall(self, machine: Machine, fault: Fault) -> None:
        if fault.target == "gateway":
            event = f"no forwarded query reaches {machine.name}"
        else:
            where = {"both": "to and from", "in": "to", "out": "from"}[fault.target]
            event = f"no Raft connection passes {where} {machine.name}"
        self._note(machine, fault, f"{event} for {duration(fault.lasts)}")

        def change(*, closed: bool) -> None:
            if fault.target == "gateway":
                machine.host.gateway_closed = closed
            else:
                machine.host.firewall = cast("Any", fault.target if closed else "")
                self._world.groups.disturbed()
            for other in self._world.machines.values():
                self._after(between(other.streams["health"], timings.PORT_CHECK), other.check_ports)

        change(closed=True)
        self._until(machine, fault, lambda: change(closed=False))

    def readdress(self, machine: Machine, fault: Fault) -> None:
        self._note(machine, fault, "the machine loses power", "it comes back at another address")
        machine.readdress(port=fault.target == "port")
        self._restart_later(machine, fault)

    def bucket(self, machine: Machine, fault: Fault) -> None:
        bucket = self._world.bucket
        first = next(iter(self._world.machines.values()))
        if fault.target == "unanswered":
            event = f"the answers to the next {fault.times} puts are lost"
            self._arm_counter(machine, fault, event, "answers", lambda: bucket.lost_answers)
            bucket.lost_answers += fault.times
        elif fault.target == "lossy":
            event = f"the next {fault.times} puts are acknowledged, and lost"
            self._arm_counter(machine, fault, event, "puts", lambda: bucket.lost_puts)
            bucket.lost_puts += fault.times
        else:
            self._note(machine, fault, f"the bucket is {fault.target} for {duration(fault.lasts)}")
            bucket.down |= fault.target == "down"
            bucket.slowness = fault.factor if fault.target == "slow" else bucket.slowness

            def end() -> None:
                bucket.down = False
                bucket.slowness = 1

            self._until(first, fault, end)

    def _links(self, machine: Machine, fault: Fault) -> tuple[list[Link], str]:
        """Return the links that a ``partition`` or a ``hold`` affects, and the words that describe
        them in the story."""
        side = fault.side or (machine.name,)
        where = {"both": "to and from", "in": "to", "out": "from"}[fault.target]
        others = (fault.source,) if fault.source else self._world.machines
        scope = f"{where} {', '.join(side)}"
        if fault.source:
            scope += f" (only with {fault.source})"
        return links(side, others, fault.target), scope

    def partition(self, machine: Machine, fault: Fault) -> None:
        cut, scope = self._links(machine, fault)
        self._note(machine, fault, f"nothing passes {scope} for {duration(fault.lasts)}")
        self._world.network.cut(cut)
        self._after(
            fault.lasts, lambda: None if self._healed else self._world.network.reconnect(cut)
        )

    def hold(self, machine: Machine, fault: Fault) -> None:
        held, scope = self._links(machine, fault)
        self._note(machine, fault, f"what is sent {scope} is kept for {duration(fault.lasts)}")
        self._world.network.hold(held)
        self._after(
            fault.lasts, lambda: None if self._healed else self._world.network.release(held)
        )

    def disturb(self, machine: Machine, fault: Fault) -> None:
        description = (
            f"loses {fault.loss:.0%}, duplicates {fault.twice:.0%}, delays up to "
            f"{duration(fault.slowest)}"
        )
        self._note(machine, fault, f"the network {description} for {duration(fault.lasts)}")
        network = self._world.network
        network.conditions = conditions = Conditions(fault.loss, fault.twice, fault.slowest)

        def end() -> None:
            if network.conditions is conditions:
                network.conditions = NORMAL

        self._after(fault.lasts, end)

    def repeat(self, machine: Machine, fault: Fault) -> None:
        last = machine.remembered.get(fault.target) if machine.remembered else None
        self._note(
            machine, fault, f"the last {fault.target} arrives once more", "" if last else NO_TARGET
        )
        if last is not None and machine.node is not None:
            kind, fields = last
            cast("Any", machine.node).feed(kind, *fields)

    def _command(
        self, machine: Machine, fault: Fault, description: str, kind: type, *fields: object
    ) -> None:
        """Give an operator's command to the machine's node, if the node is up. The command is an
        input of the class ``kind`` with these ``fields``. ``description`` follows "an operator" in
        the story."""
        node = _booted_node(machine)
        self._note(
            machine, fault, f"an operator {description}", "" if node is not None else NO_TARGET
        )
        if node is not None:
            self._commands += 1
            node.feed(kind, -self._commands, *fields)

    def retire(self, machine: Machine, fault: Fault) -> None:
        self._command(machine, fault, f"retires {fault.source}", Retire, fault.source)

    def decommission(self, machine: Machine, fault: Fault) -> None:
        begin = fault.verb == "decommission"
        peer = fault.source or machine.name
        description = f"decommissions {peer}" if begin else f"recommissions {peer}"
        self._command(machine, fault, description, Decommission, peer, begin)

    def resize(self, machine: Machine, fault: Fault) -> None:
        node = _booted_node(machine)
        incarnation = (
            node.engine.incarnation(*fault.database.split("/", 1)) if node is not None else None
        )
        if incarnation is None:
            self._note(machine, fault, "an operator wants to resize it", NO_TARGET)
            return
        description = f"wants {fault.replicas} replicas of it"
        # Mark the number of replicas as inherited, so that scenarios can also use the numbers that
        # only earlier versions offered.
        inherited = True
        self._command(
            machine, fault, description, SetPreference, incarnation, -1, fault.replicas, inherited
        )

    def drop(self, machine: Machine, fault: Fault) -> None:
        """Send this node an operator's command to drop ``fault.database``. If the node has a
        quarantined replica of that name, which is one that has lost the name to another database,
        the command is for that one instead."""
        node = _booted_node(machine)
        world = self._world
        incarnation = (
            node.engine.incarnation(*fault.database.split("/", 1)) if node is not None else None
        )
        for view in node.engine.view() if node is not None else ():
            if (view.state, f"{view.app}/{view.name}") == ("quarantined", fault.database):
                incarnation = view.incarnation
        if incarnation is None:
            self._note(machine, fault, "an operator wants to drop it", NO_TARGET)
            return
        history = world.histories.get((machine.settings.config.cluster, fault.database))
        if history is not None:
            history.dropping(incarnation)
            world.on_command_done[-self._commands - 1] = lambda done: history.dropped(
                incarnation, world.schedule.now, done
            )
        self._command(machine, fault, "drops it", DropDatabase, incarnation)

    def _record(self, machine: Machine, fault: Fault) -> Record | None:
        """Return the record of the fault's database on this machine's node. If the node is down or
        does not know the database, note that the fault had no target, and return None."""
        node = _booted_node(machine)
        incarnation = (
            node.engine.incarnation(*fault.database.split("/", 1)) if node is not None else None
        )
        if node is None or incarnation is None:
            self._note(machine, fault, f"an operator wants to {fault.verb} it", NO_TARGET)
            return None
        return node.engine.state.records[incarnation]

    def restore(self, machine: Machine, fault: Fault) -> None:
        """Restore the database to the position before its last ``times`` entries with rows, or undo
        its last restore."""
        if (record := self._record(machine, fault)) is None:
            return
        world = self._world
        incarnation = record.incarnation
        position = world.checks.before(machine, record, fault.times)
        if fault.target == "undo" and record.receipts:
            position = record.receipts[-1].undo
        # A real node first resolves the position, and the members archive their logs for that. So
        # archive the logs of the reachable members here.
        for site in world.machines.values():
            directory = site.disk.directory(incarnation)
            if directory is not None and site.responds and not site.disk.full:
                if world.groups.connected(machine.host, site.host):
                    site.disk.archive(directory, max(directory.index, directory.last))
        key = fault.key or f"restore {self._commands}"
        origin, responded = world.checks.restoring(
            machine, incarnation, key, Origin(incarnation, position)
        )
        world.on_command_done[-self._commands - 1] = responded
        description = f"restores it to {origin.position}"
        self._command(machine, fault, description, Restore, incarnation, origin, key)

    def recover(self, machine: Machine, fault: Fault) -> None:
        if (record := self._record(machine, fault)) is not None:
            key = f"recovery {self._commands}"
            newest = forks.in_bucket(self._world, record.incarnation)
            saved = newest.position if newest else None
            self._command(machine, fault, "recovers it", Recover, record.incarnation, key, saved)

    def fork(self, machine: Machine, fault: Fault) -> None:
        """Note the position that ``fault.database`` has now, and fork the database from that
        position after ``fault.lasts``. A fork from the bucket uses the history of the first
        cluster, whose nodes may all be lost."""
        world = self._world
        evicted = fault.target == "bucket"
        home = next(iter(world.machines.values())) if evicted else machine
        record = _last_record(home, fault.database)
        origin = None
        source = world.histories.get((home.settings.config.cluster, fault.database))
        if record is not None:
            origin = (
                forks.in_bucket(world, record.incarnation) if evicted else forks.now(world, record)
            )
        if record is None or origin is None or source is None:
            self._note(machine, fault, "an operator wants to fork it", NO_TARGET)
            return
        app, name = fault.into.split("/", 1)
        sources = () if evicted else record.peers
        world.checks.includes(machine, origin, source.acknowledged_values)

        def command() -> None:
            if self._healed:
                return
            world.client(machine, app, name)
            if _booted_node(machine) is not None:
                done = world.checks.forking(machine, internal_of(fault.into), origin)
                world.on_command_done[-self._commands - 1] = done
            description = f"forks it at {origin.position} into {fault.into}"
            self._command(
                machine, fault, description, CreateFrom, app, name, origin, sources, 0, 0, evicted
            )

        self._after(fault.lasts, command)

    def duplicate(self, machine: Machine, fault: Fault) -> None:
        self._note(
            machine, fault, "a second process is started under its peer id", "on an empty store"
        )
        self._world.twins[machine.name].start_node()

    def limit(self, machine: Machine, fault: Fault) -> None:
        description = f"limits myapp to {fault.times} requests a second"
        self._command(machine, fault, description, SetLimits, "myapp", (("rate", fault.times),))

    def revoke(self, machine: Machine, fault: Fault) -> None:
        if fault.target == "key":
            self.key(machine, fault)
            return
        node = _booted_node(machine)
        world = self._world
        incarnation = (
            node.engine.incarnation(*fault.database.split("/", 1)) if node is not None else None
        )
        if incarnation is None:
            self._note(machine, fault, "an operator wants to revoke its tokens", NO_TARGET)
            return
        world.on_command_done[-self._commands - 1] = world.checks.revoking(machine, incarnation)
        self._command(machine, fault, "revokes its tokens", RevokeTokens, incarnation)

    def key(self, machine: Machine, fault: Fault) -> None:
        name, digest = key_of(fault.key)
        description = f"wants to {fault.verb} the key {fault.key}"
        if fault.verb == "create":
            fields = (name, digest, "myapp", "write", 0, fault.key)
            self._command(machine, fault, description, CreateKey, *fields)
        else:
            self._command(machine, fault, description, RevokeKey, name)


INJECTORS: Final[dict[str, Callable[[Faults, Machine, Fault], None]]] = {
    "kill": Faults.kill,
    "pause": Faults.pause,
    "crash": Faults.crash,
    "stop": Faults.stop,
    "fail": Faults.fail,
    "hang": Faults.hang,
    "slow": Faults.slow,
    "fill": Faults.fill,
    "remove": Faults.remove,
    "firewall": Faults.firewall,
    "readdress": Faults.readdress,
    "repeat": Faults.repeat,
    "wipe": Faults.wipe,
    "backup": Faults.backup,
    "rollback": Faults.rollback,
    "damage": Faults.damage,
    "clone": Faults.clone,
    "start": Faults.start,
    "partition": Faults.partition,
    "hold": Faults.hold,
    "disturb": Faults.disturb,
    "retire": Faults.retire,
    "drop": Faults.drop,
    "restore": Faults.restore,
    "recover": Faults.recover,
    "duplicate": Faults.duplicate,
    "decommission": Faults.decommission,
    "recommission": Faults.decommission,
    "install": Faults.install,
    "finalize": Faults.finalize,
    "resize": Faults.resize,
    "create": Faults.key,
    "revoke": Faults.revoke,
    "limit": Faults.limit,
    "fork": Faults.fork,
    "bucket": Faults.bucket,
}
