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
"""From exec until HTTP and Raft are bound (/readyz?noleader: 37-46 ms)."""
HEARTBEAT: Final = 1 * SECOND
"""-raft-timeout, unless a scenario sets another one. Raft's own timer starts an election after one
to two of them."""
HANDSHAKE: Final[Range] = (2 * MILLISECOND, 6 * MILLISECOND)
"""A TLS connection to a Raft port."""
ELECTION: Final[Range] = (5 * MILLISECOND, 15 * MILLISECOND)
"""From ``TimeoutNow`` until the votes are synced and counted."""
SUSPECT_AFTER: Final = 100 * MILLISECOND
SUSPECT_EVERY: Final = 500 * MILLISECOND
"""A gateway reports a query that has waited so long for a leader, at most so often."""
REPLAY: Final[Range] = (1 * MILLISECOND, 8 * MILLISECOND)
"""From a known leader until the log is applied. Until then a weak read sees only the last
snapshot."""
WEAK_READ: Final[Range] = (200, 450)
WRITE: Final[Range] = (2 * MILLISECOND, 4 * MILLISECOND)
"""Append, fsync, apply. A strong read goes through the log in the same way."""
EXIT: Final[Range] = (10 * MILLISECOND, 20 * MILLISECOND)
"""From SIGTERM to the end of the process, once HTTP has drained."""
SNAPSHOT: Final[Range] = (5 * MILLISECOND, 30 * MILLISECOND)
BOUNDS_POLL: Final = 250 * MILLISECOND
"""The interval at which a node polls its free disk space."""
BUSY: Final = 5 * SECOND
"""How long a snapshot waits for running reads before it fails."""
READ_CONTENTS: Final[Range] = (1 * MILLISECOND, 20 * MILLISECOND)
"""Hashing a small database, and reading its index before and after."""
SYNC_FILE: Final = 20 * MILLISECOND
"""The fsync of a small database's file after a clean stop. An estimate."""
ARCHIVE: Final[Range] = (2 * MILLISECOND, 20 * MILLISECOND)
FETCH: Final[Range] = (2 * MILLISECOND, 60 * MILLISECOND)
"""Reading a small log into history; copying a small history from other nodes. Estimates."""
UPLOAD: Final[Range] = (20 * MILLISECOND, 200 * MILLISECOND)
"""Putting a small segment into a bucket. An estimate."""
PROGRESS: Final = 500 * MILLISECOND
"""The interval at which the progress of a start is polled."""
READY_POLL: Final[Range] = (1 * MILLISECOND, 10 * MILLISECOND)
"""From when rqlited serves requests until its supervisor notices."""
JOIN_INTERVAL: Final[Range] = (10 * MILLISECOND, 15 * MILLISECOND)
JOIN_SLOWLY: Final[Range] = (200 * MILLISECOND, 200 * MILLISECOND)
JOIN_QUICK_ATTEMPTS: Final = 10
JOIN_ATTEMPTS: Final = 60
"""-join-interval, and the attempts of ten seconds. To save events, the model tries less often after
the first ones. A process that has used up its attempts ends."""
RAFT_RETRY: Final = 50 * MILLISECOND
"""The interval at which a leader without a quorum retries the requests that it holds."""
BOOTSTRAP: Final[Range] = (2 * MILLISECOND, 8 * MILLISECOND)
"""Writing and syncing the directory from which a member first starts."""
HEAD_START: Final = 40 * MILLISECOND
"""Of the node that a scenario names as ``leader``: more than the starts of two members differ."""
EXIT_SEEN: Final[Range] = (200, 2 * MILLISECOND)
PROBE_TIMEOUT: Final = 2 * SECOND

# CPU costs, for scenarios that set ``cores`` (``sim.cpu``). Measured while
# three nodes created, woke and put to sleep databases of three replicas.
IDLE_SHARE: Final = 0.012
"""The part of a core that an awake rqlited needs without any request: 3.6 % for three replicas."""
REQUEST_WORK: Final = 300
"""A request in rqlited."""
TIMER_WORK: Final = 100
"""A timer in rqlited."""
STEP_WORK: Final = 4 * MILLISECOND
"""One input of a node, including libp2p and its effects. A wake and a sleep cost three nodes 380 ms
for 100 inputs."""
QUERY_WORK: Final = 1 * MILLISECOND
"""A query in a gateway worker: 0.3 ms if there are many, 2 ms if it comes alone."""
WORKER_WORK: Final = 100
"""A message of its node, in a gateway worker."""

# The node's process.
HOUR: Final = 3600 * SECOND
"""The interval at which a node scans its data directory."""
NODE_UP: Final[Range] = (150 * MILLISECOND, 350 * MILLISECOND)
"""From exec until the engine boots: interpreter, store, and the end of what an earlier process
left."""
STORE_COMMIT: Final[Range] = (300, 3 * MILLISECOND)
"""One transaction of the store, with its fsync."""

# Gateway workers.
CHANNEL: Final[Range] = (40, 150)
"""One message over the channel (0.15 ms there and back)."""
WORKER_UP: Final[Range] = (220 * MILLISECOND, 650 * MILLISECOND)
WORKER_EOF: Final[Range] = (125 * MILLISECOND, 310 * MILLISECOND)
"""From a node's SIGKILL until its workers have seen EOF on their channel and exited."""
WORKER_DRAIN: Final = 2 * SECOND
CHANNEL_LEASE: Final = 5 * SECOND
"""An end of the channel that sends nothing for this long counts as dead (SIGSTOP closes
nothing)."""
USED_EVERY: Final = 1 * SECOND
"""A worker reports a database's queries at most this often."""
SEALED_READ: Final[Range] = (1 * MILLISECOND, 4 * MILLISECOND)
"""A read of a sleeping database's file, from opening to closing it."""
INTERRUPT: Final[Range] = (50, 3 * MILLISECOND)
"""From the order to end such a read until its connection is closed."""
SEALED_TIMEOUT: Final = 500 * MILLISECOND
"""How long a worker waits for its node's permit to read a sealed copy."""
SEALED_RETRY: Final[Range] = (5 * MILLISECOND, 160 * MILLISECOND)
"""The shortest and longest backoff before it repeats that request while a start is imminent."""
REVOKE: Final[Range] = (1 * SECOND, 2 * SECOND)
"""How long a worker has to close a sealed copy before its node kills it to unblock a start."""
QUERY_TIMEOUT: Final = 30 * SECOND
"""The time limit of a query (R37)."""
GATE_TIMEOUT: Final = 15 * SECOND
"""How long a query waits at a closed gate: longer than a creation (R40) or a wake (R43) may
take."""

LEADER_TIMEOUT: Final = 15 * SECOND
"""How long a gateway searches for a member that runs a query."""
DETOUR_AFTER: Final = 500 * MILLISECOND
"""When no gateway has answered as the leader for so long, a follower relays the query, or else runs
it."""
RELAY_TTL: Final = 30 * SECOND
"""How long a gateway sends queries through a relay before it tries the leader again."""
DIVERT_AFTER: Final = 500 * MILLISECOND
"""How long writes queue behind a batch whose outcome is unknown, before they go elsewhere."""
STAND_IN_TTL: Final = 5 * SECOND
"""How long a gateway sends queries to that follower before it searches for the leader again."""
APPLY_TIMEOUT: Final = 1 * SECOND
"""How long a member waits for its replica to apply a committed entry. An estimate."""
STALL_TIMEOUT: Final = 1 * SECOND
"""A local rqlited that does not respond for so long is stalled."""

# Clients and the network between machines.
TO_GATEWAY: Final[Range] = (50, 150)
LOOPBACK: Final[Range] = (40, 120)
"""Each is the time of one way. A weak read takes 0.97 ms through a gateway, and 0.46 ms without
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
"""From the start of a node, or the repair of a link, until the connection is there."""


def leader_lease(heartbeat: int) -> int:
    """-raft-leader-lease-timeout for this -raft-timeout, as a real node sets it."""
    return min(heartbeat, max(250 * MILLISECOND, heartbeat * 2 // 5))


HEALTH_POLL: Final = 1_000_000
"""Until a node notices that its rqlited has gone, or is back."""
RAFT_CHECK: Final[Range] = (500_000, 4_000_000)
"""Until a node notices that another one's Raft port has closed, or opened."""
SPAWN: Final = 2_000
"""Until a new rqlited is tied to the life of its node."""
