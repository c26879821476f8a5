"""Runs a scenario with its faults, then checks that everything recovers.

As in TigerBeetle, safety is checked during the faults, and liveness after they are healed. Every
database must then answer a strong read within a bound, hibernate when idle, and end its process.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from random import Random
from typing import Final

from attrs import define, evolve, field

from protocol.cluster import liveness
from protocol.limits import (
    BYTES_PER_TIMEOUT,
    CANDIDATE_TIMEOUT,
    DRAIN_WINDOW,
    HEALTH_MISSES,
    PROBATION,
    RESTART_BACKOFF_MAX,
    SECOND,
    SNAPSHOT_WINDOW,
    UPLOAD_BACKOFF_MAX,
    VOTE_WINDOW,
)
from protocol.node import Config
from protocol.turn import Turn
from sim.checks import (
    data_loss,
    histories,
    pauses,
    quiescence,
    quiet,
    redundancy,
    rollbacks,
    upgrades,
)
from sim.checks.invariants import Checks
from sim.scenario import preload, writer
from sim.scenario.expect import Expectations, Finding
from sim.scenario.faults import Faults
from sim.scenario.scenario import Fault, Machines, Scenario, Traffic
from sim.scenario.states import StateRecorder, StateRow
from sim.scenario.workload import Workload
from sim.streams import Streams
from sim.timings import QUERY_TIMEOUT
from sim.violation import Violation, place
from sim.world import releases
from sim.world.client import Client
from sim.world.environment import OnStep, StoryLine
from sim.world.machine import Machine
from sim.world.query import Query
from sim.world.site import Settings
from sim.world.trace import Trace
from sim.world.world import World

RECOVERY: Final = RESTART_BACKOFF_MAX + 10 * SECOND
"""How long the nodes may take to recover after all faults are healed, in µs. It covers a node's
start, the rest of a backoff, and a wake."""
ANSWERED_WITHIN: Final = 10 * SECOND
"""Once the world has recovered, a query that creates (R40) or wakes (R43) a database must be
answered within this time."""
NODE_FULL: Final = "max-databases"
"""The error code of a node that already runs ``max_databases`` databases. The final liveness check
accepts it as an answer."""
STAYS_ASLEEP_FOR: Final = 2 * SECOND
"""How long the world keeps running after all databases have hibernated, in µs, to check that they
stay asleep."""
IDLE_PERIOD: Final = 10 * SECOND
"""How long the final check runs, in µs, that nodes do no work while all databases hibernate."""
STARTS_PER_CORE: Final = 2
"""How many rqlited processes may start at once for each core, as on a real node
(``runtime.node.assembly``)."""
SCAN_EVERY: Final = 1 * SECOND
"""Simulated time between two full scans of all invariants."""


@define
class Outcome:
    """The result of playing a scenario. ``broken`` describes the violation or the exception that
    ended the run, and is empty if there was none."""

    scenario: Scenario
    story: list[StoryLine] = field(repr=False)
    findings: list[Finding]
    broken: str
    digest: str
    events: int
    now: int
    trace: Trace = field(repr=False)
    stopped_early: bool = False
    crashed: bool = False
    """Whether the run was ended by an unexpected exception of the engine or the simulator, and not
    by a violation that a check has raised."""
    unfired: tuple[Fault | Traffic, ...] = ()
    """The faults and clients that had no effect, including the optional ones."""
    states: dict[str, list[StateRow]] = field(factory=dict[str, list[StateRow]], repr=False)
    """The rows of each database's table of replica states, up to the scenario's end. This is empty
    unless the scenario has ``show: states``."""

    @property
    def held(self) -> bool:
        """Whether all expectations and invariants held, and every required fault fired."""
        return not self.failure

    @property
    def detected(self) -> str:
        """The text of the violation that ended the run, or else of the first failed expectation. It
        is empty if there is neither."""
        return self.broken or next(
            (str(finding) for finding in self.findings if not finding.held), ""
        )

    @property
    def missed(self) -> list[str]:
        """A line of the report for each required fault or client that never took effect. That fails
        the scenario, because the run has not tested what the scenario describes."""
        required = [item for item in self.unfired if not item.optional]
        return [f"✗ never fired: {writer.entry(item)}" for item in required]

    @property
    def failure(self) -> str:
        """Why the scenario has failed: a violation, a failed expectation, or a required fault or
        client that never took effect. It is empty if the scenario has passed."""
        return self.detected or next(iter(self.missed), "")


TWIN: Final = "-twin"
"""The suffix that is added to a machine's name for its twin: the machine on which the fault
``duplicate`` starts a second process under the same peer id."""


def twin(current: Settings) -> Settings:
    """Return the settings of a second machine that has the peer id of ``current``, but its own
    address and an empty disk (P63). It does not start by itself."""
    host = f"{current.config.peer}{TWIN}"
    return evolve(
        current,
        config=evolve(current.config, host=host, gateway=f"{host}:443"),
        founds=False,
        late=True,
    )


def settings(machines: Machines, name: str, rng: Random | None = None) -> Settings:
    """Return one machine's settings. ``rng`` draws the offset and drift of the machine's clock.
    Without ``rng``, both are 0."""
    number = machines.names.index(name) if machines.count else 0
    founder = number % machines.founders
    # Without a count each machine is a cluster of its own.
    cluster = f"c{founder + 1}" if machines.count else name
    config = Config(
        peer=name,
        known=tuple(
            sorted({name, machines.names[founder] if machines.count else name})
        ),  # the founder is its bootstrap peer
        host=name,
        gateway=f"{name}:443",
        fingerprint=name.encode().ljust(32),
        cluster=cluster,
        zone=machines.zones[number % len(machines.zones)] if machines.zones else "",
        replication_factor=machines.replication_factor,
        health_interval=machines.health_interval,
        hibernation_timeout=machines.hibernation_timeout,
        max_databases=machines.max_databases,
        stop_timeout=machines.stop_timeout,
        wake_deadline=machines.wake_deadline,
        replace_after=machines.replace_after,
        rebalance_after=machines.rebalance_after,
        maintenance=machines.maintenance,
        wake_behind=machines.wake_behind,
        bucket="bucket" if machines.bucket else "",
        evict_after=machines.evict_after,
        starts=STARTS_PER_CORE * (machines.cores or 2),
    )
    for own in machines.own:
        if own.node == name:
            config = evolve(
                config,
                health_interval=own.health_interval or config.health_interval,
                max_databases=own.max_databases or config.max_databases,
                leader_timeout=own.leader_timeout or config.leader_timeout,
            )
    return Settings(
        releases.installed(config, machines.release),
        machines.workers,
        swarm="one" if machines.count else name,
        founds=number == founder,
        cores=machines.cores,
        shared_cores=machines.shared_cores,
        full_costs=machines.full_costs,
        flush=machines.flush,
        file_bytes=machines.megabytes * 10**6,
        late=name in machines.late,
        follows=machines.leader not in ("", name),
        offset=rng.randrange(machines.skew) if rng is not None and machines.skew else 0,
        drift=rng.randrange(-machines.drift, machines.drift + 1)
        if rng is not None and machines.drift
        else 0,
    )


def play(
    scenario: Scenario,
    trace: Trace | None = None,
    until: int | None = None,
    paths: Counter[str] | None = None,
    on_step: OnStep | None = None,
    *,
    fail_fast: bool = False,
) -> Outcome:
    """Run a scenario, heal its faults, and check liveness.

    Args:
        trace: Receives every input and effect. By default only a digest is kept.
        until: Stop at this time, in µs, without checking expectations or liveness.
        paths: Counts the rare paths taken (``sim.world.paths``).
        on_step: Called after each step of any engine.
        fail_fast: Leave out the final checks if an expectation has failed already.

    Returns:
        The outcome. Violations and exceptions of the engine are reported in it, not raised.
    """
    clocks = Streams(scenario.seed)["clocks"]
    machines = {name: settings(scenario.machines, name, clocks) for name in scenario.machines.names}
    duplicated = sorted({fault.node for fault in scenario.faults if fault.verb == "duplicate"})
    checks = Checks()
    world = World(
        scenario.seed,
        machines | {f"{name}{TWIN}": twin(machines[name]) for name in duplicated},
        checks,
        trace,
        paths=paths,
    )
    if on_step is not None:
        world.on_step.append(on_step)
    states = StateRecorder(world).rows if scenario.show == "states" else {}
    rollbacks.watch(world)
    pauses.watch(world)
    for cluster in world.clusters.values():
        preload.put(world, cluster, scenario.machines.asleep)
    workload = Workload(world, scenario.workload)
    expectations = Expectations.of(world, scenario)
    faults = Faults(world, scenario.faults)
    findings: list[Finding] = []
    broken = digest = ""
    crashed = False
    story = world.story
    early = until is not None and until < scenario.end
    try:
        world.start()
        _run(world, until if early and until is not None else scenario.end)
        findings = [] if early else expectations.findings()
        has_failed = fail_fast and not all(finding.held for finding in findings)
        if not (early or has_failed):
            story_length = len(world.story)
            states = {database: [*rows] for database, rows in states.items()}
            workload.stopped = True
            _heal(world, scenario, faults)
            is_quiet = quiescence.quiet(world)
            world.on_decision = quiet.check_decision if is_quiet else None
            if scenario.machines.bucket:
                _check_bucket(world, scenario.machines)
            pauses.check(world, _run, scenario.machines.longest_health_interval)
            _check_liveness(world, checks, scenario)
            _check_redundancy(world, scenario)
            upgrades.check(world)
            # These checks come last, because by now the heartbeats have reached every node.
            if is_quiet:
                _check_eligible(world)
                digest = world.trace.digest()
                _check_idle(world, checks, scenario.machines.longest_health_interval)
            story = world.story[:story_length]
    except Violation as violation:
        broken = f"{violation} [at {world.schedule.now / 1e6:.6f} s]"
        story = world.story
    except Exception as error:  # noqa: BLE001 (whatever the engine raises)
        # Report an exception of the engine like any other failure, with its seed and its story.
        broken = (
            f"{type(error).__name__}: {error} [{place(error)}, at {world.schedule.now / 1e6:.6f} s]"
        )
        story = world.story
        crashed = True
    digest = digest or world.trace.digest()
    if scenario.digest and not early and not broken:
        same = digest == scenario.digest
        findings.append(Finding(f"the digest is {scenario.digest}", same, "" if same else digest))
    return Outcome(
        scenario,
        story,
        findings,
        broken,
        digest,
        world.schedule.events,
        world.schedule.now,
        world.trace,
        early,
        crashed,
        () if early else (*faults.unfired(), *workload.unfired()),
        states,
    )


def _run(world: World, until: int, is_done: Callable[[World], bool] | None = None) -> None:
    """Run the world until the time ``until``, or until ``is_done`` returns true. All invariants are
    checked once in every simulated second."""
    while world.schedule.now < until and not (is_done is not None and is_done(world)):
        world.schedule.run(min(until, world.schedule.now + SCAN_EVERY))
        world.scan()


def _heal(world: World, scenario: Scenario, faults: Faults) -> None:
    """End all faults, and run the world until the nodes have recovered, or the time for that is
    over."""
    world.note("", "", "all faults are over")
    faults.heal()
    # Paused processes resume, and first get the messages that they had missed.
    _run(world, world.schedule.now + SCAN_EVERY)
    bound = RECOVERY + (_convergence_time(scenario) if scenario.machines.count else 0)
    _run(world, world.schedule.now + bound, quiescence.settled)
    # Wait for the starts that a fault has made hang. A start's deadline has doubled with each start
    # before it, so it lasts at most as long as the scenario has.
    _run(world, world.schedule.now + scenario.end, quiescence.none_hangs)
    _check_no_waiters(world)


def _check_no_waiters(world: World) -> None:
    """Check that no rqlited keeps waiting for a quorum because other members stay asleep. This
    check comes before the final reads, which would wake those members and hide the bug."""
    waiting = quiescence.waiting_for_sleepers(world)
    deadline = world.schedule.now + ANSWERED_WITHIN
    while waiting and world.schedule.now < deadline:
        _run(world, world.schedule.now + SCAN_EVERY)
        waiting &= quiescence.waiting_for_sleepers(world)
    for node, database in sorted(waiting):
        if not data_loss.directory(world.clusters[world.machines[node].settings.config.cluster]):
            raise Violation(
                "wake-after-outage", f"{node}: {database} waits for members that nobody wakes"
            )


def _convergence_time(scenario: Scenario) -> int:
    """Return how many µs the nodes may need after the faults to see each other as live, sync their
    directories, and let old operations time out."""
    return (HEALTH_MISSES + 2) * scenario.machines.longest_health_interval + 2 * VOTE_WINDOW


def _check_liveness(world: World, checks: Checks, scenario: Scenario) -> None:
    """Check that the databases that clients have used still answer a strong read, unless they were
    destroyed or a node is full. With a hibernation timeout, they then have to hibernate and leave
    no process behind. Last, the nodes of each cluster need equal directories, keys and limits."""
    sent_at = world.schedule.now
    probes: list[tuple[str, Client, Query]] = []
    nodes = scenario.final_clients or scenario.machines.names
    for (node, database), client in world.clients.items():
        if node in nodes and not client.machine.halted:
            probes.append((f"{node}: {database}", client, client.send(writes=False, strong=True)))
    if not probes:
        # The scenario's last query may still be on its way.
        _run(world, sent_at + SCAN_EVERY)
    _run(world, sent_at + ANSWERED_WITHIN, lambda _: all(probe.over for *_, probe in probes))
    for subject, client, probe in probes:
        if _is_destroyed(world, client):
            continue
        if not probe.over:
            raise Violation(
                "liveness", f"{subject} does not answer a strong read within 10 s of a healed world"
            )
        if probe.verdict != "ok" and not probe.detail.startswith(NODE_FULL):
            raise Violation(
                "liveness",
                f"{subject} answers a strong read of a healed world with: {probe.detail}",
            )
    timeout = scenario.machines.hibernation_timeout
    grace_period = timeout * (scenario.machines.megabytes * 10**6 // BYTES_PER_TIMEOUT)
    hibernates = timeout > 0
    if hibernates:
        # In a cluster a late message may veto a hibernation, so allow time for further attempts.
        rounds = 3 if scenario.machines.count else 1
        _run(
            world,
            world.schedule.now
            + grace_period
            + rounds * (2 * timeout + DRAIN_WINDOW + SNAPSHOT_WINDOW),
            quiescence.stay_asleep,
        )
        if scenario.machines.bucket:
            _await_uploads(world, scenario.machines)
        observed_until = world.schedule.now + STAYS_ASLEEP_FOR
        _run(world, observed_until, quiescence.repairing)
        repaired = quiescence.repairing(world)
        _run(world, observed_until)
        if repaired:
            # The processes of the repair may not have started yet.
            _run(world, world.schedule.now + SCAN_EVERY)
            _run(world, world.schedule.now + RECOVERY, quiescence.asleep)
        for (node, database), client in world.clients.items():
            machines = world.clusters[world.machines[node].settings.config.cluster]
            states = {
                machine.state_of_name(client.internal) for machine in quiescence.present(machines)
            }
            if _is_destroyed(world, client):
                continue
            if client.history.exists and states - {"absent", "quarantined"} != {"hibernating"}:
                raise Violation(
                    "liveness",
                    f"{node}: {database} is idle and does not sleep: "
                    f"it is {', '.join(sorted(states))}",
                )
    # A record that a node has just written may still be on its way to the others.
    _run(world, world.schedule.now + quiescence.LATE, quiescence.agreed)
    for cluster in world.clusters.values():
        if data_loss.directory(cluster):
            continue
        histories.check_rest(world, cluster)
        checks.agreed(cluster)
        _check_listings(world, cluster)
        _check_voters(world, cluster, {client.internal for _, client, _ in probes})
        quiescence.check_dropped(world, cluster)
        for machine in cluster:
            checks.rest(machine, QUERY_TIMEOUT)
            running = [
                process
                for process in machine.processes.values()
                if not data_loss.replicas(world, cluster, process.start.internal)
            ]
            if hibernates and running:
                raise Violation(
                    "R42", f"{machine.name}: everything sleeps, and {len(running)} rqlited run"
                )


def _check_bucket(world: World, machines: Machines) -> None:
    """Check that every committed write reaches the bucket in time. This check comes before the
    final reads, because the uploads must not depend on a query that wakes the database."""
    recovery_time = RECOVERY + 6 * machines.hibernation_timeout
    deadline = world.schedule.now + 3 * UPLOAD_BACKOFF_MAX + recovery_time
    while (lacks := histories.bucket_lacks(world)) and world.schedule.now < deadline:
        _run(world, world.schedule.now + SCAN_EVERY)
    if lacks:
        raise Violation("restorable", lacks)


def _await_uploads(world: World, machines: Machines) -> None:
    """Check that all uploads and evictions come to an end."""
    bound = 2 * UPLOAD_BACKOFF_MAX + 3 * machines.evict_after
    _run(world, world.schedule.now + bound, quiescence.uploaded)
    _run(world, world.schedule.now + SCAN_EVERY)
    intact = not any(machine.lost_data for machine in world.machines.values())
    if intact and not quiescence.uploaded(world):
        raise Violation("liveness", "the bucket responds, and uploads or evictions do not end")
    if lacks := histories.bucket_lacks(world):
        raise Violation("restorable", lacks)


def _check_redundancy(world: World, scenario: Scenario) -> None:
    """Check that every database regains its full number of replicas in time.

    The time limit is the sum of all that a repair may wait for: until a recovered node may get
    replicas again, ``replace_after``, the timeout of a new member that does not join, and a
    backoff. That has doubled with each failure, so it lasts at most as long as the run so far."""
    machines = scenario.machines
    probation = PROBATION * machines.longest_health_interval
    bound = probation + machines.replace_after + CANDIDATE_TIMEOUT + world.schedule.now
    _run(world, world.schedule.now + bound, redundancy.complete)
    redundancy.check(world)


def _check_eligible(world: World) -> None:
    """Check that, after the faults, each node considers all its peers eligible to coordinate
    (P2)."""
    for machine in world.machines.values():
        assert machine.node is not None
        state = machine.node.engine.state
        ineligible = [
            peer
            for peer in state.known
            if not liveness.eligible(Turn(state, machine.clock()), peer)
        ]
        if ineligible:
            raise Violation(
                "eligible-nodes", f"{machine.name} considers the live nodes {ineligible} ineligible"
            )


def _check_idle(world: World, checks: Checks, health_interval: int) -> None:
    """Check that nodes do no work while all databases hibernate, which no client would notice. The
    check begins one heartbeat interval from now, because a node may still respond to a dead
    process's late heartbeat (P63)."""
    if quiescence.asleep(world):
        _run(world, world.schedule.now + health_interval)
        checks.asleep = True
        _run(world, world.schedule.now + IDLE_PERIOD)


def _check_listings(world: World, cluster: list[Machine]) -> None:
    """Check that each node's list of an application's databases has every database that answered a
    client, and none that no client named (R35)."""
    named: dict[str, set[str]] = {}
    answered: dict[str, set[str]] = {}
    for (node, database), client in world.clients.items():
        app, name = database.split("/", 1)
        if world.machines[node] in cluster:
            named.setdefault(app, set()).add(name)
            if client.history.exists:
                answered.setdefault(app, set()).add(name)
    for machine in quiescence.present(cluster):
        for app, names in named.items():
            listed = (
                set(machine.node.engine.databases(app)) if machine.node is not None else set[str]()
            )
            if not answered.get(app, set()) <= listed <= names:
                raise Violation(
                    "R35",
                    f"{machine.name} names {sorted(listed)} as the databases of {app}, "
                    f"not {sorted(names)}",
                )


def _check_voters(world: World, cluster: list[Machine], queried: set[str]) -> None:
    """Check that each database in ``queried`` has only the Raft voters that its record names (P52).
    Any other voter would count towards the size of every majority, but never vote."""
    for machine in quiescence.present(cluster):
        replicas = machine.node.engine.state.replicas if machine.node is not None else {}
        for replica in replicas.values():
            directory = machine.disk.directory(replica.incarnation)
            group = None if directory is None else world.groups.of(directory)
            if (
                group is None
                or replica.internal not in queried
                or replica.record.phase != "hibernating"
            ):
                continue
            named = {replica.record.node_id(member) for member in replica.record.members}
            if strays := group.voters.keys() - named:
                description = f"{replica.internal} has the voters {sorted(strays)}"
                raise Violation("P52", f"{description} beside {sorted(named)}")


def _is_destroyed(world: World, client: Client) -> bool:
    """Return whether the faults have destroyed the client's database (``sim.checks.data_loss``)."""
    cluster = world.clusters[client.machine.settings.config.cluster]
    return data_loss.directory(cluster) or data_loss.replicas(world, cluster, client.internal)
