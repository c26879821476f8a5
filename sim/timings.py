"""The latencies and timeouts of the simulated world, in µs. A ``Range`` is a minimum and a maximum,
between which each time is drawn uniformly.

The figures for rqlited were measured (two cores, loopback, rqlited 8.26.7). The store's commit, a
snapshot, a node's start and ``CONNECT`` are estimates. None was tuned to make a scenario pass.

A node's *gateway* takes clients' queries, in processes that are called *workers*. A *read lease*
lets a worker read the leader's files without going through the Raft log. A follower *stands in* for
an unreachable leader's gateway by running queries itself.
"""

from __future__ import annotations

from typing import Final

from protocol.limits import MILLISECOND, SECOND

Range = tuple[int, int]

# rqlited.
PROCESS_UP: Final[Range] = (30 * MILLISECOND, 50 * MILLISECOND)
"""The time from exec until rqlited has bound its HTTP and Raft ports. It was measured with
/readyz?noleader, at 37-46 ms."""
HANDSHAKE: Final[Range] = (2 * MILLISECOND, 6 * MILLISECOND)
"""The time to open a TLS connection to a Raft port."""
ELECTION: Final[Range] = (5 * MILLISECOND, 15 * MILLISECOND)
"""The time from ``TimeoutNow`` until the votes are synced and counted."""
SUSPECT_AFTER: Final = 100 * MILLISECOND
SUSPECT_EVERY: Final = 500 * MILLISECOND
"""A gateway notifies its node when a query has waited ``SUSPECT_AFTER`` for a leader. It does so at
most once in ``SUSPECT_EVERY`` for each database."""
REPLAY: Final[Range] = (1 * MILLISECOND, 8 * MILLISECOND)
"""The time from when a leader is known until the log is applied. Until then a weak read sees only
the last snapshot."""
WEAK_READ: Final[Range] = (200, 450)
"""The time that rqlited takes for a weak read, which does not go through the Raft log."""
WRITE: Final[Range] = (2 * MILLISECOND, 4 * MILLISECOND)
"""The time to append, fsync and apply a write. A strong read goes through the log in the same
way."""
EXIT: Final[Range] = (10 * MILLISECOND, 20 * MILLISECOND)
"""The time from SIGTERM until rqlited exits, once it has finished its HTTP requests."""
SNAPSHOT: Final[Range] = (5 * MILLISECOND, 30 * MILLISECOND)
"""The time that rqlited takes for a snapshot that no reader delays."""
BOUNDS_POLL: Final = 250 * MILLISECOND
"""The interval at which a node polls its free disk space."""
BUSY: Final = 5 * SECOND
"""How long a snapshot waits for running reads before it fails."""
READ_CONTENTS: Final[Range] = (1 * MILLISECOND, 20 * MILLISECOND)
"""The time to compute the digest of a small database's contents, including reading its applied Raft
index before and after."""
SYNC_FILE: Final = 20 * MILLISECOND
"""The time to fsync a small database's file after a clean stop. This is an estimate."""
ARCHIVE: Final[Range] = (2 * MILLISECOND, 20 * MILLISECOND)
FETCH: Final[Range] = (2 * MILLISECOND, 60 * MILLISECOND)
"""``ARCHIVE`` is the time to read a small log into the history, and ``FETCH`` is the time to copy a
small history from other nodes. Both are estimates."""
UPLOAD: Final[Range] = (20 * MILLISECOND, 200 * MILLISECOND)
"""The time to upload a small file of a database's history to the backup bucket. This is an
estimate."""
PROGRESS: Final = 500 * MILLISECOND
"""The interval at which a node checks whether a starting rqlited has made progress."""
READY_POLL: Final[Range] = (1 * MILLISECOND, 10 * MILLISECOND)
"""The time from when rqlited serves requests until its supervisor notices that."""
JOIN_INTERVAL: Final[Range] = (10 * MILLISECOND, 15 * MILLISECOND)
JOIN_SLOWLY: Final[Range] = (200 * MILLISECOND, 200 * MILLISECOND)
JOIN_QUICK_ATTEMPTS: Final = 10
JOIN_ATTEMPTS: Final = 60
"""``JOIN_INTERVAL`` is the time between two attempts of an rqlited to join a Raft group. To save
simulated events, the model waits ``JOIN_SLOWLY`` instead after the first ``JOIN_QUICK_ATTEMPTS``.
All ``JOIN_ATTEMPTS`` together take about ten seconds, and a process that has used them up exits."""
RAFT_RETRY: Final = 50 * MILLISECOND
"""The interval at which a leader that has lost its quorum tries again to commit the requests that
are waiting in it."""
BOOTSTRAP: Final[Range] = (2 * MILLISECOND, 8 * MILLISECOND)
"""The time to write and sync the directory from which a member first starts."""
HEAD_START: Final = 40 * MILLISECOND
"""If a scenario names a node as ``leader``, the other nodes are delayed by this time, so that it
wins the election. It is longer than the difference between the start times of any two members."""
EXIT_SEEN: Final[Range] = (200, 2 * MILLISECOND)
"""The time from the exit of an rqlited until its node notices that."""
PROBE_TIMEOUT: Final = 2 * SECOND
LINGER: Final = 250 * MILLISECOND
"""An rqlited counts as unused, and so may be paused, once this time has passed since its last
request."""

# The CPU costs apply to scenarios that set ``cores`` (``sim.cpu``). They were measured while three
# nodes created, woke and hibernated databases of three replicas.
IDLE_SHARE: Final = 0.012
"""The fraction of a core that an awake rqlited needs without any request. Three replicas together
need 3.6 %."""
REQUEST_WORK: Final = 300
"""The CPU time that rqlited needs for one request."""
TIMER_WORK: Final = 100
"""The CPU time that rqlited needs when one of its timers fires."""
STEP_WORK: Final = 4 * MILLISECOND
"""The CPU time that a node needs for one input, including libp2p and the effects of the step. A
wake and a sleep cost three nodes 380 ms for 100 inputs."""
REPORT_WORK: Final = 500
"""The CPU time that a node needs for a gateway worker's report that a database is in use, or for
its request for a read lease."""
QUERY_WORK: Final = 1 * MILLISECOND
"""The CPU time that a gateway worker needs for one query. A real query takes 0.3 ms if there are
many, and 2 ms if it comes alone."""
WORKER_WORK: Final = 100
"""The CPU time that a gateway worker needs for one message from its node."""
START_WORK: Final = 72 * MILLISECOND
"""If a scenario sets ``full_costs``, each start of an rqlited costs this much additional CPU time
in each of three places: the node, rqlited and the sandboxes.

On a busy machine, a wake with its write cost three nodes 402 ms, their rqlited 348 ms and the other
processes 255 ms. The costs above explain only 185, 150 and 2 ms of that."""

# These numbers of flushes apply to scenarios that set ``flush``. They were counted with strace.
START_FLUSHES: Final = 9
"""How many times a starting rqlited flushes the disk before its Raft runs."""
LOG_FLUSHES: Final = 2
"""How many disk flushes one transaction in Raft's log file takes. Such a transaction stores entries
or a new term."""
VOTE_FLUSHES: Final = 2 * LOG_FLUSHES
"""How many disk flushes it takes to store a vote. Raft stores its term and its candidate in two
separate transactions."""

# The node's process.
HOUR: Final = 3600 * SECOND
"""The interval at which a node scans its data directory."""
NODE_UP: Final[Range] = (150 * MILLISECOND, 350 * MILLISECOND)
"""The time from exec until the engine boots. In this time the node starts the interpreter, opens
the store, and ends whatever an earlier process has left behind."""
STORE_COMMIT: Final[Range] = (300, 3 * MILLISECOND)
"""The time for one transaction of the store, including its fsync."""

# Gateway workers.
CHANNEL: Final[Range] = (40, 150)
"""The time for one message over the channel between a node and a worker. A round trip takes 0.15
ms."""
WORKER_UP: Final[Range] = (220 * MILLISECOND, 650 * MILLISECOND)
"""The time that a gateway worker takes to start."""
WORKER_EOF: Final[Range] = (125 * MILLISECOND, 310 * MILLISECOND)
"""The time from a node's SIGKILL until its workers have seen EOF on their channel and exited."""
WORKER_DRAIN: Final = 2 * SECOND
"""How long a worker that is stopping may go on with its queries before it exits."""
CHANNEL_LEASE: Final = 5 * SECOND
"""A node or a gateway worker takes the other for dead if it has received nothing from it for this
long. Waiting for EOF is not enough, because a process that is paused by SIGSTOP closes nothing."""
USED_EVERY: Final = 1 * SECOND
"""A gateway worker notifies its node that a database is being queried at most once in this time."""
SEALED_READ: Final[Range] = (1 * MILLISECOND, 4 * MILLISECOND)
"""The time to read a sleeping database's file, from opening it to closing it."""
INTERRUPT: Final[Range] = (50, 3 * MILLISECOND)
"""The time that a worker takes to interrupt a read of a hibernating database's file and close its
connection, once the node has requested that."""
SEALED_TIMEOUT: Final = 500 * MILLISECOND
"""How long a gateway worker waits for its node's permission to read the file of a hibernating
database (a sealed copy)."""
SEALED_RETRY: Final[Range] = (5 * MILLISECOND, 160 * MILLISECOND)
"""The shortest and the longest backoff before a worker repeats its request to read a hibernating
database's file, if the node has denied it only for the moment."""
REVOKE: Final[Range] = (1 * SECOND, 2 * SECOND)
"""How long a gateway worker has to stop reading a hibernating database's file when rqlited is to
start. After that, its node kills the worker."""
QUERY_TIMEOUT: Final = 30 * SECOND
"""The time limit of a query (R37)."""
GATE_TIMEOUT: Final = 15 * SECOND
"""How long a query waits for a replica that is not open for queries, for example during a wake.
This is longer than a creation (R40) or a wake (R43) may take."""

LEADER_TIMEOUT: Final = 15 * SECOND
"""How long a gateway keeps trying the members of a database to find one that will run a query,
which is normally the leader."""
DETOUR_AFTER: Final = 500 * MILLISECOND
"""If a gateway has not reached the leader's gateway for this long, it has a follower relay the
query to the leader. If that fails too, a follower runs the query itself."""
RELAY_TTL: Final = 30 * SECOND
"""How long a gateway keeps sending queries through a follower that relays them, before it tries to
reach the leader directly again."""
DIVERT_AFTER: Final = 500 * MILLISECOND
"""How long writes wait behind an earlier batch of writes whose outcome is unknown, before they are
tried on another member."""
STAND_IN_TTL: Final = 5 * SECOND
"""How long a gateway sends queries to a follower that stands in for the leader, before it searches
for the leader again."""
APPLY_TIMEOUT: Final = 1 * SECOND
"""How long a query waits for the local replica to apply a committed entry that it depends on,
before that attempt fails. This is an estimate."""
STALL_TIMEOUT: Final = 1 * SECOND
"""If the local rqlited of a replicated database does not respond for this long, the gateway tries
its queries on the other members."""
LEASE_RENEWAL: Final = 175 * MILLISECOND
"""If a worker's read lease expires within this time, a read makes the worker request the next lease
from its node."""
LEASE_REPEAT: Final = 25 * MILLISECOND
"""The shortest time after which a worker repeats a request for a read lease that has not been
granted yet. Further repetitions come at doubling intervals."""
LEASE_WAIT: Final = 500 * MILLISECOND
"""A read that has waited this long for a read lease stops waiting, and goes through the Raft log as
a strong read."""
MOST_LAG: Final = 300 * MILLISECOND
ROUND_TRIPS: Final = 50
LEASE_LAGS: Final = 10
"""A node's *lag* is how late it handles its inputs, counted up to ``MOST_LAG``. A worker's timeouts
last at least ``ROUND_TRIPS`` times that lag, and it waits ``LEASE_LAGS`` times the lag longer
before it repeats a request for a read lease."""

# Clients and the network between machines.
TO_GATEWAY: Final[Range] = (50, 150)
LOOPBACK: Final[Range] = (40, 120)
"""``TO_GATEWAY`` is the one-way time between a client and a gateway, and ``LOOPBACK`` is that
between a gateway and its rqlited. A weak read takes 0.97 ms through a gateway, and 0.46 ms without
one."""
CLIENT_TIMEOUT: Final = 500 * MILLISECOND
"""A client that cannot connect for this long tries another node."""
CLIENT_RETRY: Final = 100 * MILLISECOND
"""The delay before a client retries a refused connection."""
HOP: Final[Range] = (300, 900)
"""The one-way time of a forwarded request between two machines."""
HOP_CONNECT: Final = 2 * SECOND
"""The timeout for connecting to another node's gateway."""
HOP_AVOID: Final = 5 * SECOND
"""After a request to another node's gateway has failed, that gateway is tried only after all others
for this long."""
ROUTE_TTL: Final = 5 * SECOND
"""How long a gateway worker caches the list of a database's members that it has got from its
node."""
CONNECT: Final[Range] = (20 * MILLISECOND, 200 * MILLISECOND)
"""The time from the start of a node, or the repair of a network link, until the node is connected
to its peer."""
HEALTH_POLL: Final = 1_000_000
"""The time until a node notices that its rqlited binary cannot be executed, or that it can
again."""
PORT_CHECK: Final[Range] = (500_000, 4_000_000)
"""The time until a node notices that another node's port has closed, or opened."""
FIRST_PORT_CHECK: Final = 1_000_000
"""The time from a node's start until it and its peers have found each other's ports open."""
SPAWN: Final = 2_000
"""The time after the spawn of an rqlited until its node has arranged for it to be killed when the
node dies. If the node is killed sooner, the rqlited keeps running as an orphan."""
