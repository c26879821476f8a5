"""The protocol's bounds and timeouts, in one place so that they are checked against each other.

Times are integer µs on the node's monotonic clock. Those that an operator sets are in
:class:`protocol.config.Config`.
"""

from __future__ import annotations

from typing import Final

MILLISECOND: Final = 1_000
SECOND: Final = 1_000_000

# These constants limit sizes and counts.
NAME_LENGTH: Final = 63
"""The maximum number of characters in an application's or a database's name. It keeps the
components of paths below NAME_MAX (255)."""
NAMES_CACHED: Final = 10_000
"""How many internal names are cached, so that they need not be validated again."""
MEMBERS: Final = 9
"""The maximum number of members in the record of one database. More voters would only slow Raft
down."""
REPLICA_COUNTS: Final = (1, 3, 5)
"""The numbers of replicas that users can choose. The engine runs any number up to ``MEMBERS``: a
resize passes through the even ones, and earlier versions offered them."""
WHY_REPLICA_COUNTS: Final = (
    "a database has 1, 3 or 5 replicas: an even number survives no more failures than the odd "
    "number below it, and more than 5 slow down every write"
)
MISMATCH_SHOWN: Final = 600 * SECOND
"""How long the status names a node that could not join because of its version (P75)."""
KNOWN_NODES: Final = 250
"""The maximum number of nodes in one cluster."""
RETIRED: Final = 250
"""How many nodes operators may retire in a cluster's life. The number is limited because every
heartbeat names them all."""
QUOTAS: Final = 30_000
"""How many limits of applications a cluster may ever have. Like keys, they are never forgotten."""
KEY_NAME: Final = 63
"""The maximum number of characters in the name that an operator gives to a key."""
BOOKMARKS: Final = 16
"""The maximum number of bookmarks of one database."""
BOOKMARK_NAME: Final = 40
"""The maximum number of characters in the name of a bookmark."""
KEYS_PAGE: Final = 100
"""How many keys are sent in one message, or to a gateway worker at once."""
PEER_BYTES: Final = 56
"""The size of a peer id on the wire, which has 52 characters and their length."""
WAITERS: Final = 10_000
"""How many requests may wait for one sleeping database. A worker sends one request for all its
queries."""
MESSAGE_BYTES: Final = 60_000
"""The maximum size of an encoded message. It is below 64 KiB, which gossip carries well."""
DETAIL: Final = 500
"""The maximum number of characters of a cause or reason that is sent or shown."""
DECISIONS_KEPT: Final = 20
"""How many of the last decisions are kept for each database, so that an operator can see why they
were made."""

# These constants concern creation, which must take under 10 s (R40), and repairs.
OFFER_WINDOW: Final = 2 * SECOND
OFFER_GRACE: Final = 50 * MILLISECOND
ABSENT_GRACE: Final = 500 * MILLISECOND
"""How long a creation waits for a node that is down, before it proceeds without it (R44)."""
ROOMLESS: Final = 60 * SECOND
"""The pause before the next search, when no node had room for a replacement."""
REPAIR_POLL: Final = 1 * SECOND
"""The interval between scans for databases to repair, while there are some."""
REPAIR_SCAN: Final = 200
"""How many hibernating databases one scan queues for a repair, or reports as missing."""
SLEEPER_REPAIRS: Final = 8
"""How many hibernating databases one node repairs concurrently."""
REBALANCE_GAP: Final = 2
REBALANCE_PERCENT: Final = 10
"""The replica counts of two nodes may differ by ``REBALANCE_GAP``, or by this percentage of the
higher count, before replicas are moved."""
MOVE_WINDOW: Final = 5 * SECOND
"""A request to move an awake replica expires unless its target is a candidate by then."""
HANDOVER_WINDOW: Final = 2 * SECOND
"""How long a leader waits for its open transactions, and then again for its successor's pre-vote.
New requests wait meanwhile, so this time does not grow with the lag."""
HANDOVER_POLL: Final = 25 * MILLISECOND
"""The time between two steps of a handover."""
HANDOVER_RETRY: Final = 500 * MILLISECOND
"""After a cancelled handover, a stopping node serves the waiting requests for this long."""
HANDOVERS_AT_ONCE: Final = 6
"""A stopping node has at most this many successors elected at a time."""
HANDOVER_FORCED_BACKOFF: Final = 40 * SECOND
"""A leader that has to leave its database forces the handover once its backoff has grown to this
time, which is at the third attempt."""
STOP_NOTICE: Final = 2500 * MILLISECOND
"""The time within which a load balancer notices that a node is not ready."""
STOP_FORCES: Final = 2 * HANDOVER_WINDOW
"""A node that has been stopping for this long forces its further handovers."""
STOP_TRANSACTIONS: Final = 7 * SECOND
"""A stopping node that has no successor waits this long for open transactions. Three attempts at a
handover take as long."""
STOP_DEADLINE: Final = 9 * SECOND
"""A stopping node gives up its remaining handovers after this time."""
REPAIR_PACE: Final = 200 * MILLISECOND
"""The time between two removals of members from one awake database."""
REPAIR_REPEAT: Final = 10 * SECOND
"""The backoff after a failed repair of one database. It doubles with each failure."""
REPAIR_REPEAT_MAX: Final = 3600 * SECOND
CANDIDATE_TIMEOUT: Final = 60 * SECOND
"""A candidate that sends no join request for this long loses its place to another node."""
OFFERED_SPACE: Final = 12 * SECOND
"""How long a node keeps the disk space that it has offered for a replica, unless it is chosen."""
STORE_CREATION_WINDOW: Final = 2 * SECOND
CREATION_DEADLINE: Final = 9 * SECOND
"""The time allowed from the coordinator's first answer to the first record. It does not include the
time to fetch an origin."""
INQUIRIES: Final = 64
"""How many lookups of unknown names may run concurrently for one application (R23)."""
INQUIRY_AGAIN: Final = 500 * MILLISECOND
"""The interval at which an unanswered lookup is resent."""
INQUIRY_GRACE: Final = 3 * SECOND
"""How long a lookup waits for all nodes, before it finishes a creation that some have stored."""
REVOCATIONS: Final = 64
"""How many revocations of tokens may run concurrently for one application (P24)."""
REVOCATION_REPEAT: Final = 250 * MILLISECOND
REVOCATION_WINDOW: Final = 3 * SECOND
"""How long each of a revocation's phases waits for responses."""
REQUEST_DEADLINE: Final = 10 * SECOND
"""How long the clients of a creation wait."""
OFFER_LEASE: Final = 15 * SECOND
"""The slot that an offer has reserved is released after this time, if no record has arrived."""
CREATION_ATTEMPTS: Final = 3
"""How many attempts are made for an operator's creation while higher attempts hold the name
(P10)."""
CREATION_RETRY: Final = 500 * MILLISECOND
"""The delay, after the others have responded, before syncing nodes get the request again (P10)."""
REPROBE: Final = 50 * MILLISECOND

CREATION_REPEAT: Final = 1 * SECOND
"""The interval at which a node with an offer requests the record, and at which a coordinator
repeats its request to fetch the origin."""
ORIGIN_DEADLINE: Final = 3600 * SECOND
"""How long the members of a new database may take to fetch its origin."""
ORIGIN_RETRY: Final = 60 * SECOND
"""A member that has failed to fetch the origin of its generation tries again after this time."""
COORDINATOR_TIMEOUT: Final = 3 * SECOND
"""A requester that has received no record within this time tries the next coordinator."""

# These constants concern heartbeats and the syncing of directories.
HEALTH_MISSES: Final = 3
"""After this many missed heartbeats a node is down (R44, R45)."""
PROBATION: Final = 6
"""After a node has recovered, no replica moves to it for this many heartbeat intervals."""
HEADROOM: Final = 10
"""A node takes a copy only if its stored bytes, divided by this number, stay free for growth, on
top of the reserve. Otherwise the replicas of one full disk would fill the next disk."""
TRAIL: Final = 16
"""How many earlier processes a store remembers. A peer that has missed more processes compares only
the counts of promises."""
LOST_PROMISES_BATCH: Final = 500
"""The maximum number of incarnations in one request for lost promises."""
BUCKETS: Final = 256
"""The number of leaves of the digest tree. The leaves are compared only if the roots differ."""
SYNC_PAGE: Final = 500
"""How many records are listed in one page of anti-entropy."""
SYNC_BATCH: Final = 64
"""How many records one request names. About as many usual records fit into the response, and the
others are requested again."""
RECORDS_THAT_FIT: Final = 6
"""So many records fit into one message, whatever their names and members are. Before protocol
version 5 a request names no more, because its response has to be complete."""
SYNC_BYTES: Final = MESSAGE_BYTES - 4_000
"""The bytes of records, or of promises of names, with which a message is filled. The rest of the
message has room for the incarnations of one batch."""
SYNC_ROUND: Final = 500
"""How many records, and how many promises of names, one round of anti-entropy covers."""
FRAGMENTED_RUNS: Final = 32
"""A syncing node defers the writes of a row of the causal context that has more runs than this."""
SYNC_TIMEOUT: Final = 5 * SECOND
WITNESS_WINDOW: Final = 5 * SECOND
"""How long after its boot a node waits for absent peers before it starts replicas (P71). That is
enough to connect to a peer that runs, and less than a client waits for a wake."""

# These constants concern gray failures (P82).
HEALTH_ROUND: Final = 1 * SECOND
HEALTH_ROUND_PER_NODE: Final = 100 * MILLISECOND
"""A node syncs its disk and reports to its peers at the longer of these two intervals."""
SILENT_ROUNDS: Final = 3.5
"""A report is valid for so many rounds. Then its sender counts as unreachable."""
BLAMED_ROUNDS: Final = 4
"""A link counts as broken after so many further rounds, because a node that returns does not
connect to all its peers at once."""
HUNG_SYNC: Final = 2500 * MILLISECOND
SYNCS_KEPT: Final = 17
SLOW_SYNC: Final = 100 * MILLISECOND
SLOW_RATIO: Final = 5
"""A disk hangs if one sync takes ``HUNG_SYNC``, and is slow if most of the last ``SYNCS_KEPT``
take ``SLOW_SYNC``. It must also be ``SLOW_RATIO`` times as slow as those of a majority."""
DEGRADED_HOLD: Final = 10 * SECOND
DEGRADED_HOLD_MAX: Final = 320 * SECOND
"""A node stays degraded for a time between these two after the cause has ended."""

# These constants concern epochs.
PROMISE_WINDOW: Final = 2 * SECOND
PROMISE_DOUBLES: Final = 2
"""How often ``PROMISE_WINDOW`` may double."""

# These constants concern Raft's elections.
PRE_VOTE_WINDOW: Final = 300 * MILLISECOND
"""How long a candidate waits for responses, and a supporter for its candidate's next message."""
PRE_VOTE_ROUNDS: Final = 4
"""How many pre-votes a member holds in quick succession when it has lost its leader."""
ELECTION_RETRY: Final = 1 * SECOND
"""Further pre-votes, and any after a campaign, follow after once to twice this time."""
CAMPAIGN_DELAY: Final = 1 * SECOND
"""How long after its pre-vote a campaign may begin. A busy node needs a large part of this time to
connect to its rqlited, and a campaign that misses it wastes the pre-vote."""
CAMPAIGN_TIMEOUT: Final = 2 * SECOND
"""How long a campaign may take. It needs several round trips, and about eight flushes in a row."""
CAMPAIGN_NOTICE: Final = PRE_VOTE_WINDOW // 3
"""At this interval a candidate notifies the members that its campaign goes on."""
CAMPAIGN_CHECK: Final = PRE_VOTE_WINDOW // 2
"""A candidate that has not won after this time checks whether its supporters have voted."""
ELECTION_DOUBLINGS: Final = 3
"""How often the timeouts of an election may double, for failures and for lag together."""
ELECTIONS_AT_ONCE: Final = 8
"""A node that lags is the candidate of at most this many failovers at a time. Each spends most of
its time waiting for the check of the old leader."""
RAFT_PORT_TIMEOUT: Final = 1 * SECOND
"""A member that takes longer to respond at its Raft port counts as unreachable."""
YIELDED_ROUNDS: Final = 8
"""How many rounds a member that should not lead leaves to the others. They take about 7 s."""
UNANSWERED_ROUNDS: Final = 5
"""After this many pre-votes in a row without a majority of responses, a candidate turns to the
members' Raft ports. They take about 4 s."""
CHECK_LASTS: Final = 500 * MILLISECOND
"""For each step of a node's lag, one check stands for all leaders on a node for this long."""

# These constants concern pauses (P81) and leases (P80).
PAUSE_RETRY: Final = 1 * SECOND
"""A pause that was not possible is tried again after this time."""
RECHECK_INTERVAL: Final = 30 * MILLISECOND
"""The time between the checks of two databases' followers, when their node has come back."""
LEASE_PROMISE: Final = 400 * MILLISECOND
"""A member that vouches for its leader supports no other candidate for this long."""
READ_LEASE: Final = 350 * MILLISECOND
"""Default reads rely on that for this long. The rest of the promise covers clocks that run at
different speeds."""
LEASE_SHARED: Final = 10 * MILLISECOND
"""A node sends another one at most one request for a lease within this time."""
SUPPORT_USABLE: Final = (PRE_VOTE_WINDOW << ELECTION_DOUBLINGS) + CAMPAIGN_DELAY
"""No campaign begins later than this after the request for its pre-vote. The setting
``leader_timeout`` is added to this time and the next, since a pre-vote may include a check."""
SUPPORT_BINDS: Final = SUPPORT_USABLE + CAMPAIGN_TIMEOUT
"""A member that has supported a candidate vouches for no other node for this long."""
LEADERS_PAGE: Final = 400
"""How many databases one message about leases or leaders names."""

# These constants concern reads of sleeping databases.
CURRENT_TIMEOUT: Final = 500 * MILLISECOND
"""How long a current read waits for the members before it wakes the database (P35). They usually
respond within 2 ms. If not, the nodes are busy, and a wake would take much longer."""
CURRENT_LONGEST: Final = 10 * SECOND
"""How long it waits on a crowded node, where that wake could evict another database."""

# These constants concern hibernation, drops and reconfigurations.
DRAIN_WINDOW: Final = 10 * SECOND
VOTE_WINDOW: Final = DRAIN_WINDOW + 2 * SECOND
SEAL_WINDOW: Final = 2 * SECOND
"""The time allowed for the leader's strong read, if it is requested late in the vote."""
COMPARE_WINDOW: Final = 9 * SECOND
"""The time allowed for all members to compute their digests."""
SNAPSHOT_WINDOW: Final = 10 * SECOND
SLOWEST_COPY: Final = 20
"""The slowest expected rate of copying, in bytes per µs (MB/s). The time allowed for a snapshot
grows with the size of the database at this rate."""
BYTES_PER_TIMEOUT: Final = 8 << 20
"""The grace period of a database is one hibernation timeout for each so many bytes. With the
default timeout, the wakes of a database then write at most 140 KB/s to each member's disk."""
LONGEST_IDLE_GRACE: Final = 7 * 24 * 3600 * SECOND
"""An unused database of any size hibernates in the end, because only then are old rows removed from
its Raft log."""
MOST_TIMEOUTS: Final = 30
"""The number of hibernation timeouts for which a paused database stays awake on a node that
lags."""
PROBE_RETRY: Final = 1 * SECOND
STOP_MARGIN: Final = 2 * SECOND
"""This margin is added to the stop timeout. A member that has not reported by then counts as not
stopped."""
DROP_REPEAT: Final = 500 * MILLISECOND
DROP_DEADLINE: Final = 10 * SECOND
"""How long an operator's drop is retried, every ``DROP_REPEAT``."""
DROP_FRESH: Final = 3 * SECOND
"""A member begins a drop only if the operator was still waiting at most this long ago."""
DROP_STALE: Final = 4 * SECOND
"""A request to drop that is older than this is rejected, because its sender may have given up."""
HISTORY_GRACE: Final = 3600 * SECOND
"""For this long after an application's size limit has changed, the limit does not apply to its
histories."""
DROP_TRIES: Final = 6
"""How many requests are sent to one member before the next member is tried."""
RECONFIGURE_REPEAT: Final = 250 * MILLISECOND
RECONFIGURE_WINDOW: Final = 5 * SECOND
"""A stage of a reconfiguration fails if this time passes without a member reporting that it is at
work."""
RECONFIGURE_RETRIES: Final = 2
"""How many further epochs one coordinator tries."""
RESTORE_DEADLINE: Final = 20 * SECOND
"""How long an operator's restore or recovery is retried while no member works on it."""
RESTORE_KEY: Final = 256
"""The maximum number of characters in a restore's idempotency key."""
RECEIPTS: Final = 8
"""A record remembers the idempotency keys of this many restores."""
RECOVERY_GAP: Final = 1000
"""A recovery raises the generation by this much, like etcd's ``--bump-revision`` (P68)."""
LEASE: Final = 2 * SECOND
"""How long a drop waits until a leader that has missed it serves no more reads. That is longer than
any promise (P80)."""
ORPHAN_GRACE: Final = 1800 * SECOND
"""Data that belongs to no replica is checked again after this time, before it is given up."""
KILL_GRACE: Final = 500 * MILLISECOND
"""The time from SIGTERM to SIGKILL once a client waits for the next start."""

DOUBT: Final = 5 * SECOND
"""The timeout of a member that has stopped for a sleep, but knows no record of it. This long after
the stops should be over, the member queries the other members. After the same time again, it
starts."""

# These constants concern wakes, which must take under 8 s (R43), and the admission of starts.
WAKE_DEADLINE: Final = 8 * SECOND
MAX_TIMEOUT_DOUBLINGS: Final = 10
"""How often the timeout of a hanging start may double. With the default settings, it can grow to
over two hours."""
QUORUM_POLL: Final = 2 * SECOND
"""After this time, a waking member without a quorum requests the status of the other members,
because they may be asleep."""
LEADER_RETRY: Final = 11 * SECOND
"""A Raft leader retries a member that was down at least this often. In hashicorp/raft, the interval
doubles up to 10.24 s."""
WAKE_REPEAT: Final = 2 * SECOND
"""A non-member repeats its wake intent this often, so that a lost one does not cost the
deadline."""
RANK_DELAY: Final = 1 * SECOND
"""How much longer each further member waits for those with lower peer ids to write that the
database is awake (P2)."""
START_SHARE: Final = 2 * SECOND
"""How long a start holds its admission slot. It may need members whose starts are queued on other
nodes, so it must not hold the slot until it is ready."""
FOLLOWED_STARTS: Final = 3
"""A node runs up to this many times ``Config.starts`` of the starts that other nodes have admitted,
because each member of a database admits its own clients."""
BURST: Final = 3 * SECOND
"""A queue is *standing* while its oldest request has waited this long. Many clients never retry, so
a burst must be served, and only its duration tells it from an overload (CoDel, RFC 8289)."""
STANDING_LENGTH: Final = 3
"""A shorter queue of starts is never standing, because on a slow machine a single wake with its
eviction outlasts a burst."""
STANDING_WAIT: Final = 4 * SECOND
"""How long a request that finds a standing queue waits for CPU time."""
KEPT_PART: Final = 10
"""One in this many slots for awake databases is reserved for other applications."""
GRACE_PART: Final = 2
"""At most one in this many slots is kept for a database because of its grace period."""
SPARE_PART: Final = 20
"""One in this many slots is kept free, so that a wake need not wait for a hibernation."""
SPARE_IDLE: Final = 10 * SECOND
"""A database that was used within this time is not put to sleep only to keep a slot free."""
SPARE_POLL: Final = 500 * MILLISECOND
"""The interval at which a node looks for such databases, while too few slots are free."""
SLOT_MEMORY: Final = 10 << 20
"""The bytes of memory that a slot takes while it is in use, for rqlited and a share of the
sandboxes. Only advice to operators uses this figure."""
ROOM_POLL: Final = 250 * MILLISECOND
"""The interval at which queued starts are reconsidered."""
ROOM_DEADLINE: Final = 30 * SECOND - WAKE_DEADLINE
"""How long a request waits for admission: its timeout, less the time for a wake.
Otherwise a long queue would only wake databases whose clients have just left."""
ROOM_WAITING: Final = 64
"""How many requests may wait for admission. Further requests are rejected at once."""
LEAST_AWAKE: Final = 1 * SECOND
"""A database that was used within this time is not put to sleep to make room for another one."""
SLEEP_REQUEST_TTL: Final = 3 * SECOND
"""How long a request to sleep early is valid. Then another database is chosen."""
SLEEP_ORDER: Final = 8 * SECOND
"""How long an operator's request to sleep is valid. An attempt takes up to two seconds, and the
first one can fail, for example on an epoch that a restarted member has fenced."""
LAG_STEP: Final = 8 * MILLISECOND
"""For each such time by which a node handles its deadlines late on average, it halves its
concurrent starts, and adds their usual length to its timeouts."""
LAG_HALF_LIFE: Final = 1 * SECOND
"""That average is halved for each such time without a deadline."""
LAG: Final = 25 * MILLISECOND
"""A node that handles its deadlines this late on average is overloaded, if work waits."""
COOLDOWN_LAGS: Final = 200
"""A start keeps its slot after its end, for this many times the amount by which the lag exceeds
``LAG``."""
LAG_INTERVAL: Final = 100 * MILLISECOND
"""The time between two deadlines that measure the lag, while many databases are in use."""
LAG_OF: Final = 16
"""The average delay is taken over about this many deadlines."""
LAG_COUNTED: Final = 120 * MILLISECOND
"""The upper limit of that average. A first delay counts for at most this much too, so that one
pause of the machine does not look like an overload."""
MOST_STRETCH: Final = 1 + LAG_COUNTED // LAG_STEP
"""A node that lags waits up to this many times as long before it suspects a failure."""
RESTART_BACKOFF: Final = 200 * MILLISECOND
RESTART_BACKOFF_MAX: Final = 10 * SECOND
MIN_HEALTHY_UPTIME: Final = 5 * SECOND
"""If an rqlited dies before this age, its start counts as failed for the backoff."""

# These constants concern the rebuilding of a replica, uploads and evictions.
REBUILD_REPEAT: Final = 500 * MILLISECOND
"""The backoff between join requests. It doubles each time."""
REBUILD_REPEAT_MAX: Final = 10 * SECOND
REBUILD_WINDOW: Final = 10 * SECOND
"""The time allowed from a join request to its join order. It covers an epoch, the members'
responses and Raft's reconfiguration."""
JOIN_LEASE: Final = 15 * SECOND
"""A member joins within this time of its order, or gives up. Only then may the next member join
(P52)."""
COPY_WINDOW: Final = 600 * SECOND
"""How long a new replica may make no progress. Then it starts again, from what it has received."""
COPY_HOLD: Final = 30 * SECOND
"""How long a database stays awake for a replica that is catching up. The time begins again whenever
the replica makes progress. Otherwise a database that is only used for moments would stay
under-replicated."""
SET_ASIDE_PAUSE: Final = 3600 * SECOND
"""The pause before a rebuild, after a replica has diverged twice in a row (P38). Otherwise a
machine with bad memory would rebuild for ever."""
BOUNDLESS: Final = 1 << 62
"""This number stands for the free bytes of a disk that has not been measured yet."""
DAMAGED: Final = 5
"""After this many crashes in a row, the last one before it was ready, a replica counts as
damaged."""
REBUILD_TRIES: Final = 3
"""After this many failed join requests, a member whose data seemed damaged tries to start again."""
REBUILD_UNANSWERED: Final = 5
"""After this many failed join requests, a member starts alone on its incomplete data. The requests
must take longer than ``REBUILD_WINDOW``, or a slow leader's order would always come too late."""
REBUILDS: Final = 2
"""How many replicas may catch up concurrently on one node."""
UPLOAD_RANK_DELAY: Final = 10 * SECOND
"""How long a member waits for the upload of each live member that ranks before it."""
UPLOAD_BACKOFF: Final = 1 * SECOND
UPLOAD_BACKOFF_MAX: Final = 60 * SECOND
"""The pause after a failed upload begins at ``UPLOAD_BACKOFF``, and doubles up to this maximum."""
EVICT_PAUSE: Final = 100 * MILLISECOND
"""The minimum time between the beginnings of two evictions on one node."""


def doubled(pause: int, longest: int, times: int = 1) -> int:
    """Return a backoff's pause after it has doubled so many times, but at most ``longest``."""
    return min(pause << min(times, 16), longest)


assert OFFER_WINDOW + STORE_CREATION_WINDOW < CREATION_DEADLINE < REQUEST_DEADLINE < OFFER_LEASE
assert (3 * KNOWN_NODES + RETIRED) * PEER_BYTES < MESSAGE_BYTES - 3_000, (
    "a heartbeat names known, reachable, joining, retired"
)
assert KNOWN_NODES * (PEER_BYTES + 30) < MESSAGE_BYTES / 2, (
    "an answer to a creation names them, with their stores"
)
assert OFFER_WINDOW + CREATION_RETRY < CREATION_DEADLINE
assert OFFER_WINDOW + REBUILD_WINDOW <= OFFERED_SPACE
assert BURST < STANDING_WAIT, "or a standing queue would be taken for a new burst"
assert MOST_STRETCH * CURRENT_TIMEOUT < CURRENT_LONGEST
assert LAG_COUNTED // LAG_OF < LAG_STEP
assert STOP_FORCES + 2 * HANDOVER_WINDOW + HANDOVER_RETRY < STOP_DEADLINE
assert WAKE_REPEAT < WAKE_DEADLINE
assert READ_LEASE < LEASE_PROMISE < min(SUPPORT_BINDS, LEASE)
assert DRAIN_WINDOW < VOTE_WINDOW
assert SEAL_WINDOW < VOTE_WINDOW
assert COMPARE_WINDOW < VOTE_WINDOW, "a vote is void after that"
assert QUORUM_POLL < WAKE_DEADLINE
assert RESTART_BACKOFF < RESTART_BACKOFF_MAX
assert PROMISE_WINDOW << PROMISE_DOUBLES < REBUILD_WINDOW < JOIN_LEASE < COPY_HOLD < COPY_WINDOW
assert LEASE < DROP_TRIES * DROP_REPEAT < DROP_DEADLINE / 2, "a second member can be asked"
assert BUCKETS <= 256, "a leaf's number is one byte on the wire"
assert 2 * NAME_LENGTH * 2 + 1 < 255, "an internal name, underscores doubled, is one path component"
