"""Latencies and timeouts of the model, in µs. A range is sampled uniformly.

The figures for rqlited were measured (two cores, loopback, rqlited 8.26.7). The store's commit, a
snapshot, a node's start and ``CONNECT`` are estimates. None was tuned to make a scenario pass.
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
WRITE: Final[Range] = (2 * MILLISECOND, 4 * MILLISECOND)
"""The time to append, fsync and apply a write. A strong read goes through the log in the same
way."""
EXIT: Final[Range] = (10 * MILLISECOND, 20 * MILLISECOND)
"""The time from SIGTERM until the process exits, once its HTTP requests have drained."""
SNAPSHOT: Final[Range] = (5 * MILLISECOND, 30 * MILLISECOND)
BOUNDS_POLL: Final = 250 * MILLISECOND
"""The interval at which a node polls its free disk space."""
BUSY: Final = 5 * SECOND
"""How long a snapshot waits for running reads before it fails."""
READ_CONTENTS: Final[Range] = (1 * MILLISECOND, 20 * MILLISECOND)
"""The time to hash a small database, and to read its index before and after."""
SYNC_FILE: Final = 20 * MILLISECOND
"""The time to fsync a small database's file after a clean stop. This is an estimate."""
ARCHIVE: Final[Range] = (2 * MILLISECOND, 20 * MILLISECOND)
FETCH: Final[Range] = (2 * MILLISECOND, 60 * MILLISECOND)
"""``ARCHIVE`` is the time to read a small log into the history, and ``FETCH`` is the time to copy a
small history from other nodes. Both are estimates."""
UPLOAD: Final[Range] = (20 * MILLISECOND, 200 * MILLISECOND)
"""The time to put a small segment into a bucket. This is an estimate."""
PROGRESS: Final = 500 * MILLISECOND
"""The interval at which the progress of a start is polled."""
READY_POLL: Final[Range] = (1 * MILLISECOND, 10 * MILLISECOND)
"""The time from when rqlited serves requests until its supervisor notices that."""
JOIN_INTERVAL: Final[Range] = (10 * MILLISECOND, 15 * MILLISECOND)
JOIN_SLOWLY: Final[Range] = (200 * MILLISECOND, 200 * MILLISECOND)
JOIN_QUICK_ATTEMPTS: Final = 10
JOIN_ATTEMPTS: Final = 60
"""``JOIN_INTERVAL`` models -join-interval. To save events, the model waits ``JOIN_SLOWLY`` instead
after the first ``JOIN_QUICK_ATTEMPTS``. All ``JOIN_ATTEMPTS`` together take about ten seconds, and
a process that has used them up exits."""
RAFT_RETRY: Final = 50 * MILLISECOND
"""The interval at which a leader without a quorum retries the requests that it holds."""
BOOTSTRAP: Final[Range] = (2 * MILLISECOND, 8 * MILLISECOND)
"""The time to write and sync the directory from which a member first starts."""
HEAD_START: Final = 40 * MILLISECOND
"""The head start of the node that a scenario names as ``leader``. It is longer than the difference
between the start times of any two members."""
EXIT_SEEN: Final[Range] = (200, 2 * MILLISECOND)
PROBE_TIMEOUT: Final = 2 * SECOND
LINGER: Final = 250 * MILLISECOND
"""An rqlited is unused this long after its last request."""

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
"""The CPU time that a node needs for a worker's report of use, or its request for a lease."""
QUERY_WORK: Final = 1 * MILLISECOND
"""The CPU time that a gateway worker needs for one query. A real query takes 0.3 ms if there are
many, and 2 ms if it comes alone."""
WORKER_WORK: Final = 100
"""The CPU time that a gateway worker needs for one message from its node."""
START_WORK: Final = 72 * MILLISECOND
"""With ``full_costs``, a start takes this much more CPU time in each of the node, rqlited and the
sandboxes. On a busy machine, a wake with its write cost three nodes 402 ms, their rqlited 348 ms
and the other processes 255 ms. The costs above explain only 185, 150 and 2 ms of that."""

# These numbers of flushes apply to scenarios that set ``flush``. They were counted with strace.
START_FLUSHES: Final = 9
"""The flushes of an rqlited before its Raft runs."""
LOG_FLUSHES: Final = 2
"""The flushes of one transaction in Raft's log file, which stores entries or a new term."""
VOTE_FLUSHES: Final = 2 * LOG_FLUSHES
"""Raft stores the term and the candidate of a vote in separate transactions."""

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
WORKER_EOF: Final[Range] = (125 * MILLISECOND, 310 * MILLISECOND)
"""The time from a node's SIGKILL until its workers have seen EOF on their channel and exited."""
WORKER_DRAIN: Final = 2 * SECOND
CHANNEL_LEASE: Final = 5 * SECOND
"""An end of the channel that sends nothing for this long counts as dead. EOF alone is not enough,
because a process that is paused by SIGSTOP closes nothing."""
USED_EVERY: Final = 1 * SECOND
"""A worker reports a database's queries at most this often."""
SEALED_READ: Final[Range] = (1 * MILLISECOND, 4 * MILLISECOND)
"""The time to read a sleeping database's file, from opening it to closing it."""
INTERRUPT: Final[Range] = (50, 3 * MILLISECOND)
"""The time from the order to interrupt a read of a sealed copy until its connection is closed."""
SEALED_TIMEOUT: Final = 500 * MILLISECOND
"""How long a worker waits for its node's permit to read a sealed copy."""
SEALED_RETRY: Final[Range] = (5 * MILLISECOND, 160 * MILLISECOND)
"""The shortest and the longest backoff before a worker requests that permit again, while a start is
imminent."""
REVOKE: Final[Range] = (1 * SECOND, 2 * SECOND)
"""How long a worker has to close a sealed copy before its node kills it to unblock a start."""
QUERY_TIMEOUT: Final = 30 * SECOND
"""The time limit of a query (R37)."""
GATE_TIMEOUT: Final = 15 * SECOND
"""How long a query waits at a closed gate. This is longer than a creation (R40) or a wake (R43) may
take."""

LEADER_TIMEOUT: Final = 15 * SECOND
"""How long a gateway searches for a member that runs a query."""
DETOUR_AFTER: Final = 500 * MILLISECOND
"""When no gateway has answered as the leader for this long, a follower relays the query, or else
runs the query itself."""
RELAY_TTL: Final = 30 * SECOND
"""How long a gateway sends queries through a relay before it tries the leader again."""
DIVERT_AFTER: Final = 500 * MILLISECOND
"""How long writes queue behind a batch whose outcome is unknown, before they go elsewhere."""
STAND_IN_TTL: Final = 5 * SECOND
"""How long a gateway sends queries to a follower that stands in for the leader, before it searches
for the leader again."""
APPLY_TIMEOUT: Final = 1 * SECOND
"""How long a member waits for its replica to apply a committed entry. This is an estimate."""
STALL_TIMEOUT: Final = 1 * SECOND
"""A local rqlited that does not respond for this long counts as stalled."""
LEASE_RENEWAL: Final = 175 * MILLISECOND
"""A read that finds less of its lease left than this requests the next one."""
LEASE_REPEAT: Final = 25 * MILLISECOND
"""The worker repeats that request after this time, and then at doubling intervals."""
LEASE_WAIT: Final = 500 * MILLISECOND
"""A read that has waited this long for a lease goes through the log."""
MOST_LAG: Final = 300 * MILLISECOND
ROUND_TRIPS: Final = 50
LEASE_LAGS: Final = 10
"""A worker's timeouts last at least ``ROUND_TRIPS`` times its node's lag, which counts up to
``MOST_LAG``. It repeats the request for a lease ``LEASE_LAGS`` times that lag later."""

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
HOP_CONNECT: Final = 2 * SECOND
"""The timeout for connecting to another node's gateway."""
HOP_AVOID: Final = 5 * SECOND
"""How long a gateway is tried last after it has failed."""
ROUTE_TTL: Final = 5 * SECOND
"""How long a worker caches the members that its node named."""
CONNECT: Final[Range] = (20 * MILLISECOND, 200 * MILLISECOND)
"""The time from the start of a node, or the repair of a link, until the connection is
established."""
HEALTH_POLL: Final = 1_000_000
"""The time until a node notices that its rqlited binary cannot be executed, or that it can
again."""
PORT_CHECK: Final[Range] = (500_000, 4_000_000)
"""The time until a node notices that another node's port has closed, or opened."""
FIRST_PORT_CHECK: Final = 1_000_000
"""The time from a node's start until it and its peers have found each other's ports open."""
SPAWN: Final = 2_000
"""The time until a new rqlited is tied to the life of its node. If the node is killed sooner, the
process is left as an orphan."""
