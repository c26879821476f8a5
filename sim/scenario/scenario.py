"""A scenario as data: seed, machines, clients, faults and expectations.

Nothing else influences a run, so the file alone replays it byte for byte. Times are integer
microseconds here, and ``250ms``, ``3s`` or ``1m`` in YAML.
"""

from __future__ import annotations

from typing import Final, Literal

from attrs import evolve, frozen

from protocol import limits
from protocol.inputs import Cause
from sim import timings

DIRECTIONS: Final = ("both", "in", "out")
MAX_NODES: Final = 9
ALL: Final = "all"
"""Instead of a node's name: every node."""
NOBODY: Final = "nobody"
"""Instead of a node's name: no node."""

VERBS: Final[dict[str, tuple[str, ...]]] = {
    "kill": ("rqlited", "worker", "node"),
    "pause": ("rqlited", "worker", "node"),
    "crash": ("machine",),
    "stop": ("node",),
    "fail": ("start", "statement"),
    "hang": ("start",),
    "slow": ("disk", "start"),
    "fill": ("disk", "reserve"),
    "firewall": DIRECTIONS,
    "readdress": ("machine", "port"),
    "remove": ("binary",),
    "wipe": ("disk", "databases"),
    "backup": ("disk",),
    "rollback": ("store", "disk", "databases"),
    "damage": ("databases",),
    "clone": ("store",),
    "start": ("node",),
    "partition": DIRECTIONS,
    "hold": DIRECTIONS,
    "disturb": ("network",),
    "retire": ("node",),
    "decommission": ("node",),
    "recommission": ("node",),
    "install": ("old", "new", "later"),
    "finalize": ("upgrade",),
    "resize": ("database",),
    "drop": ("database",),
    "fork": ("database", "bucket"),
    "restore": ("earlier", "undo"),
    "recover": ("database",),
    "duplicate": ("node",),
    "create": ("key",),
    "revoke": ("key", "tokens"),
    "limit": ("rate",),
    "bucket": ("down", "slow", "unanswered", "lossy"),
    "repeat": (
        "ProcessExited",
        "ProcessReady",
        "Probed",
        "Snapshotted",
        "GateAck",
        "Used",
    ),
}
"""Each kind of fault or operator command → its possible targets. They are described in
specs/design/simulator.md, and a test checks that none is missing there."""


@frozen
class Moment:
    """``after`` µs after the ``nth`` time that ``event`` happens: an input, an effect or a decision
    (``sim.world.moments``). An empty event counts every effect of the machine."""

    event: str
    nth: int = 1
    after: int = 0


@frozen
class Fault:
    """One fault or operator command. ``verb`` and ``target`` are from :data:`VERBS`."""

    verb: str
    target: str
    at: int | Moment
    node: str = ""
    """The node that it applies to. Empty: the first one. ``all``: every node."""
    database: str = ""
    """``app/name`` of the affected database. Empty: any."""
    lasts: int = 1 * limits.SECOND
    """How long a pause or a bad disk lasts."""
    back: int | None = 500 * limits.MILLISECOND
    """After this time a killed, stopped or crashed node is started again; None: not before the
    scenario ends."""
    times: int = 1
    cause: Cause = "crashed"
    factor: int = 20
    side: tuple[str, ...] = ()
    key: str = ""
    source: str = ""
    """The other node: whose store is cloned, whose link is cut, or that an operator names."""
    replicas: int = 0
    loss: float = 0.0
    twice: float = 0.0
    slowest: int = 0
    into: str = ""
    """``app/name`` of a fork."""
    optional: bool = False
    """The scenario may pass although this fault never fires."""


@frozen
class Traffic:
    """Clients of one database."""

    database: str
    at: int | Moment
    """When they begin: a time, or a moment of the protocol."""
    node: str = ""
    until: int = 0
    every: int = 0
    """The time between two rounds, until ``until``; 0: only one round."""
    queries: int = 1
    """How many queries one round has."""
    writes: float = 0.5
    """The share of the queries that write."""
    strong: bool = False
    takes: int = 0
    """How long a statement takes."""
    direct: bool = False
    """The queries go straight to rqlited, past the gateway."""
    cold: bool = False
    """While the database sleeps, its sealed copy may answer the reads, if it has the newest
    rows."""
    max_stale: int = 0
    """How old an answer the readers accept while the database sleeps; 0: it has to be current."""
    among: int = 0
    """Each query is for one of so many databases, chosen at random. A number is added to the name.
    0: all are for this one."""
    optional: bool = False
    """The scenario may pass although these clients never begin."""


@frozen
class Machines:
    """The settings of all nodes. With ``names`` alone, each node is a cluster of its own."""

    names: tuple[str, ...] = ("n1",)
    count: int = 0
    """So many nodes, called n1, n2, …, form one cluster, or several: see ``founders``."""
    replication_factor: int = 1
    health_interval: int = 10 * limits.SECOND
    founders: int = 1
    """The nodes are assigned round-robin to this many clusters on one network. The first node of
    each bootstraps it."""
    late: tuple[str, ...] = ()
    """The nodes that the scenario itself starts."""
    skew: int = 0
    """How far the clocks may differ from the beginning."""
    drift: int = 0
    """How many µs more they may differ after each second."""
    workers: int = 1
    hibernation_timeout: int = 3 * limits.SECOND
    max_databases: int = 100
    stop_timeout: int = 5 * limits.SECOND
    wake_deadline: int = limits.WAKE_DEADLINE
    replace_after: int = 0
    rebalance_after: int = 0
    maintenance: int = 0
    wake_behind: int = 0
    bucket: bool = False
    evict_after: int = 0
    leader: str = ""
    """This node leads after a creation or a wake, since its rqlited starts before the others."""
    zones: tuple[str, ...] = ()
    """The nodes are in these zones, in turn."""
    heartbeat: int = timings.HEARTBEAT
    cores: int = 0
    """The CPU cores of each machine. 0: unlimited."""
    asleep: int = 0
    """The number of hibernating databases that exist from the start (``sim.scenario.preload``)."""
    megabytes: int = 0
    """The size that probes report for every database. It slows nothing down."""
    release: str = ""
    """What the nodes run at first (``sim.world.releases``)."""


Kind = Literal[
    "state",
    "seen",
    "never",
    "acknowledged",
    "answered",
    "failed",
    "error",
    "slowest",
    "max_wait",
    "processes",
    "starts",
    "between",
    "accepts",
    "rejects",
    "stale",
    "requests",
    "files",
]


@frozen
class Expect:
    """One expectation. ``kind`` decides which of the fields count:

    - ``state``: the database's state is ``text``, ``at`` that time.
    - ``seen``, ``never``: the decision ``text`` was made (exactly ``times`` times, when given) or
      never made, between ``after`` and ``at``.
    - ``acknowledged``: at least ``times`` writes were, and all are there.
    - ``answered``: at least ``times`` queries were (-1: all of them).
    - ``failed``: exactly ``times`` queries were not answered.
    - ``error``: some client got an error that contains ``text``.
    - ``slowest``: no answer took longer than ``within``.
    - ``max_wait``: no client waited longer than ``within``, whether it got an answer or not.
    - ``processes``: exactly ``times`` rqlited run ``at`` that time.
    - ``starts``: exactly ``times`` were started for the database.
    - ``between``: from decision ``text`` to decision ``other`` it took at most ``within``.
    - ``accepts``, ``rejects``: every serving gateway worker accepts the API key ``text`` ``at``
      that time, or none does.
    - ``stale``: at least ``times`` queries (0: none at all) were answered from sealed copies, none
      later than ``within``, when given.
    - ``requests``: the bucket has got exactly ``times`` requests by ``at``.
    - ``files``: exactly ``times`` disks have files of the database ``at`` that time.
    """

    kind: Kind
    text: str = ""
    other: str = ""
    node: str = ""
    database: str = ""
    at: int | None = None
    after: int = 0
    times: int | None = None
    within: int = 0


@frozen
class KnownFailure:
    """A defect of the engine that is not fixed yet."""

    error: str
    """A part of the text with which the scenario fails."""
    limitation: str
    """The first words of its entry in specs/reference/limitations.md."""


@frozen
class Scenario:
    title: str
    story: str = ""
    seed: int = 1
    lasts: int = 0
    """When the scenario ends, µs. Afterwards it is only checked that everything still works."""
    machines: Machines = Machines()
    workload: tuple[Traffic, ...] = ()
    faults: tuple[Fault, ...] = ()
    expect: tuple[Expect, ...] = ()
    final_clients: tuple[str, ...] = ()
    """The nodes that get the final reads after healing. Empty: all. ``nobody``: none."""
    digest: str = ""
    """The digest that the trace must have, or empty."""
    known_failure: KnownFailure | None = None
    """How the scenario must fail, until the engine is fixed."""

    def all_optional(self) -> Scenario:
        """The same scenario, in which no fault or client has to fire. That suits those that a
        program has placed without knowing the run."""
        return evolve(
            self,
            faults=tuple(evolve(fault, optional=True) for fault in self.faults),
            workload=tuple(evolve(clients, optional=True) for clients in self.workload),
        )

    @property
    def end(self) -> int:
        """``lasts``, or just after the last event that the scenario names."""
        if self.lasts:
            return self.lasts
        times = [
            max(traffic.at, traffic.until)
            for traffic in self.workload
            if isinstance(traffic.at, int)
        ]
        times += [
            fault.at + fault.lasts + (fault.back or 0)
            for fault in self.faults
            if isinstance(fault.at, int)
        ]
        times += [expect.at for expect in self.expect if expect.at is not None]
        return max(times, default=0) + 2 * limits.SECOND
