"""All bounds and deadlines of the protocol, checked against each other at import.

Times are integer microseconds on the node's own monotonic clock (F43). Deadlines that an operator
sets (hibernation timeout, stop timeout, …) are in :class:`protocol.node.Config`. The constants here
should need no change.
"""

from __future__ import annotations

from typing import Final

MILLISECOND: Final = 1_000
SECOND: Final = 1_000_000

# Sizes.
NAME_LENGTH: Final = 63
"""Characters in the name of an application or a database. Two such names and an incarnation
together stay below NAME_MAX (255)."""
NAMES_CACHED: Final = 10_000
"""Internal names that are remembered, so that a name is looked up instead of checked again."""
MEMBERS: Final = 9
"""Replicas of one database. More voters would only slow Raft down."""
KNOWN_NODES: Final = 250
"""Nodes that one cluster counts."""
RETIRED: Final = 250
"""Nodes that operators may retire in a cluster's life. Every heartbeat names them all."""
KEYS: Final = 10_000
"""API keys that a cluster may ever have, including revoked and expired ones: none is forgotten, so
that none comes back. Nodes that do not hear each other may together create a few more."""
QUOTAS: Final = 30_000
"""Limits of applications that a cluster may ever have. Like keys, none is forgotten."""
KEY_NAME: Final = 63
"""Characters in the name that an operator gives to a key."""
KEYS_PAGE: Final = 100
"""Keys in one message, or sent to a gateway worker at once."""
PEER_BYTES: Final = 56
"""A peer id on the wire: 52 characters and its length."""
WAITERS: Final = 10_000
"""Requests that the engine may keep waiting for one sleeping database. A gateway worker sends one
request for all its queries."""
MESSAGE_BYTES: Final = 60_000
"""The size of an encoded message: below 64 KiB, which gossip carries well."""
DETAIL: Final = 500
"""Characters of a cause or reason that is sent or shown."""
DECISIONS_KEPT: Final = 20
"""The last decisions that are kept for each database, to answer *why*."""

# Creation (R40: under 10 s).
OFFER_WINDOW: Final = 2 * SECOND
OFFER_GRACE: Final = 50 * MILLISECOND
ABSENT_GRACE: Final = 500 * MILLISECOND
"""For a node that is not heard. Then the database is born without it (R44)."""
ROOMLESS: Final = 60 * SECOND
"""When no node had room for a replacement, the next look for one comes so much later."""
REPAIR_POLL: Final = 1 * SECOND
"""The time between two looks for databases to repair, while there are some."""
REPAIR_SCAN: Final = 500
"""How many databases without a copy here are examined in one look."""
REPAIR_PACE: Final = 200 * MILLISECOND
"""The time between two wakes for a repair, on one node."""
REPAIR_REPEAT: Final = 10 * SECOND
"""A database that was woken for a repair is not woken again before that. The time doubles with each
wake that brought no copy."""
REPAIR_REPEAT_MAX: Final = 3600 * SECOND
CANDIDATE_TIMEOUT: Final = 60 * SECOND
"""A newcomer that has not asked to be taken in for so long loses its place to another node."""
STORE_CREATION_WINDOW: Final = 2 * SECOND
CREATION_DEADLINE: Final = 9 * SECOND
"""From the coordinator's first answer to the acknowledged database."""
INQUIRIES: Final = 64
"""So many unknown names of one application are looked up at one time (R23)."""
INQUIRY_AGAIN: Final = 500 * MILLISECOND
"""A node that has not said whether it knows a name is asked again after this time."""
REQUEST_DEADLINE: Final = 10 * SECOND
"""How long the clients of a creation wait at the node that they asked."""
OFFER_LEASE: Final = 15 * SECOND
"""A reservation ends after this if no confirm has reached it (F2)."""
CREATION_ATTEMPTS: Final = 3
"""How many births are tried for one request when a port was taken or a lease has expired (F9)."""
CREATION_RETRY: Final = 500 * MILLISECOND
"""Nodes that could not answer because they still listen are asked again, this long after the others
have answered (P10)."""
REPROBE: Final = 50 * MILLISECOND
REPROBES: Final = 4
"""After so many looks each next one comes after twice the time, up to four times
:data:`REPROBE`."""

CONFIRM_REPEAT: Final = 1 * SECOND
"""A confirm is repeated until all chosen members have reported (F7)."""
COORDINATOR_TIMEOUT: Final = 3 * SECOND
"""A requester that has received no confirm by then tries the next coordinator (F8)."""
TAKEOVER: Final = 6 * SECOND
"""If a birth is not acknowledged by then, a member looks after it itself (F8)."""

# Heartbeats and directories.
HEALTH_MISSES: Final = 3
"""After this many missed heartbeats a node is not heard any more (R44, R45)."""
TRAIL: Final = 16
"""Earlier processes that a store remembers. A peer that missed more of them than that compares only
the counts."""
LOST_PROMISES_BATCH: Final = 500
"""Incarnations in one question for promises."""
BUCKETS: Final = 256
"""Leaves of the digest tree. Two nodes whose directories are equal compare one root. Others compare
the leaves, and then only what differs."""
SYNC_PAGE: Final = 500
"""Records listed in one page of anti-entropy."""
SYNC_BATCH: Final = 10
"""Records that are asked for at once. Their answer fits into one message, however long their names
and however many their members."""
NAMES_PAGE: Final = 10
"""Promises of names in one message."""
SYNC_ROUND: Final = 500
"""Records, and promises of names, after which an answer stops. The asker requests the rest."""
SYNC_TIMEOUT: Final = 5 * SECOND

# Epochs.
PROMISE_WINDOW: Final = 2 * SECOND
PROMISE_DOUBLES: Final = 2
"""How often this time may double."""

# Elections.
PRE_VOTE_WINDOW: Final = 300 * MILLISECOND
"""How long a member supports one candidate. The election itself has to fit in too."""
PRE_VOTE_ROUNDS: Final = 4
"""How often a member without a leader asks. By then Raft's timer has made it a candidate, and a
candidate ignores ``TimeoutNow``."""

# Reads of sleeping databases.
CURRENT_TIMEOUT: Final = 500 * MILLISECOND
"""A client that wants the newest rows waits so long for the members' answers, before its database
is woken (P35). They usually come within a millisecond or two. If they do not, the nodes are busy,
and a wake would take much longer."""

# Sleep.
DRAIN_WINDOW: Final = 10 * SECOND
VOTE_WINDOW: Final = DRAIN_WINDOW + 2 * SECOND
SEAL_WINDOW: Final = 2 * SECOND
"""For the leader's strong read, when it is asked for late."""
COMPARE_WINDOW: Final = 9 * SECOND
"""For all members to read their copies."""
SNAPSHOT_WINDOW: Final = 10 * SECOND
SLOWEST_COPY: Final = 20
"""Bytes per µs, or MB/s. The time for a comparison and for a snapshot grows with the size of the
database at this rate (F393). It allows for a thorough comparison on a busy disk."""
IDLE_STEP: Final = 100 << 20
"""For each so many bytes, a database stays awake for one more hibernation timeout (F394)."""
IDLE_STEPS: Final = 30
"""It stays awake for at most so many timeouts."""
PROBE_RETRY: Final = 1 * SECOND
STOP_MARGIN: Final = 2 * SECOND
"""Added to the stop timeout (SIGTERM to SIGKILL). A member that has not reported its stop by then
counts as not stopped."""
DROP_REPEAT: Final = 500 * MILLISECOND
DROP_DEADLINE: Final = 10 * SECOND
"""How long an operator's drop is asked for, and how often."""
DROP_FRESH: Final = 3 * SECOND
"""A member begins a drop only if the operator has waited for it at most so long ago."""
DROP_STALE: Final = 4 * SECOND
"""A node ignores a request to drop that has waited so long: its sender may have given up (F264)."""
TRASH_GRACE: Final = 3600 * SECOND
"""For so long after an application's size limit has changed, its trash is not bounded (F308)."""
DROP_TRIES: Final = 6
"""How often one member is asked for it before the next one is."""
LEASE: Final = 2 * SECOND
"""The least time that a drop waits for a Raft leader without a majority to step down. It waits
longer if ``Config.leader_lease`` requires that."""
ORPHAN_GRACE: Final = 1800 * SECOND
"""Data that belongs to no replica of its node is looked at a second time, so much later, before it
is moved to the trash."""
HURRY: Final = 500 * MILLISECOND
"""The time from SIGTERM to SIGKILL once a client waits for the next start."""

DOUBT: Final = 5 * SECOND
"""For a member that stopped for a sleep, but knows no record of it. This long after the stops
should be over it asks the other members, and after as long again it starts."""

# Wake (R43: under 8 s).
WAKE_DEADLINE: Final = 8 * SECOND
HUNG: Final = 10
"""How often the time of a start that hangs may double. With the deadline above, that makes more
than two hours."""
QUORUM_POLL: Final = 2 * SECOND
"""A member that wakes and has no quorum by then asks the others how they stand, because they may
sleep."""
WAKE_REPEAT: Final = 2 * SECOND
"""The time after which a node that is not a member repeats its wake intent, so that one lost intent
does not cost the whole deadline."""
RANK_DELAY: Final = 1 * SECOND
"""How much longer each further member waits for those with lower peer ids to write that the
database is awake (P2)."""
START_SHARE: Final = 2 * SECOND
"""For so long a start that is not ready keeps others waiting. It may need members whose starts wait
on other nodes, so it must not keep its place until it is ready."""
STARTS_WAITING: Final = 3
"""How many starts may wait on a node for each one that may be under way. What comes then is refused
at once, since it would wait for longer than its clients."""
CREATIONS_WAITING: Final = 8
"""The same for new databases, for each one that is being created."""
KEPT_PART: Final = 10
"""One of so many places for awake databases is kept for other applications."""
ROOM_POLL: Final = 250 * MILLISECOND
"""The time between two looks whether there is room for the starts that wait."""
LEAST_AWAKE: Final = 1 * SECOND
"""A database is not put to sleep for another one if it was used in this time."""
WISH: Final = 3 * SECOND
"""How long the wish counts that a database sleeps early. Then another database is asked."""
LATE: Final = 500 * MILLISECOND
"""A node that acts on a deadline so much later has too little of the processor."""
LATE_FOR: Final = 10 * SECOND
"""How long it counts as overloaded after that."""
LAG: Final = 25 * MILLISECOND
"""A node that acts on its deadlines so much later on average is strained (F274)."""
OVERLOADED: Final = 55 * MILLISECOND
"""From this average on it begins nothing more, until it is no longer strained (F284)."""
LAG_OF: Final = 16
"""That average is over about so many deadlines."""
LAG_COUNTED: Final = 150 * MILLISECOND
"""No more of one delay counts for it, so one pause of the machine is no strain."""
LIGHT: Final = 3
"""So many awake databases for each start that may be under way are never the cause of strain."""
CREATION_WAIT: Final = 6 * SECOND
"""A creation that has waited for so long is not begun: it would end after its clients have left."""
RESTART_BACKOFF: Final = 200 * MILLISECOND
RESTART_BACKOFF_MAX: Final = 10 * SECOND
YOUNG: Final = 5 * SECOND
"""If an rqlited dies before this age, its start counts as failed for the backoff (F60)."""

# A member whose copy is gone.
REBUILD_REPEAT: Final = 500 * MILLISECOND
"""The time until the member asks the others again. It doubles each time."""
REBUILD_REPEAT_MAX: Final = 10 * SECOND
REBUILD_WINDOW: Final = 10 * SECOND
"""From the member's question to the order to join. This covers an epoch, the members' answers and
the change of the Raft configuration."""
JOIN_LEASE: Final = 15 * SECOND
"""A member that was ordered to join has joined by then, or stops trying. Only then is the next one
taken in (P52)."""
COPY_WINDOW: Final = 600 * SECOND
"""For a whole copy. If it is not complete by then, what is there is kept, and the copy goes on from
that point."""
COPY_HOLD: Final = 30 * SECOND
"""How long the others stay awake for a copy that is being made. Without this, a database that is
only used for moments would never have all its copies again. After this time it sleeps without the
new copy."""
SET_ASIDE_PAUSE: Final = 3600 * SECOND
"""When two copies in a row have come to differ from the others' (P38), the next one is only made
after this time. Otherwise a machine with bad memory would copy for ever."""
BOUNDLESS: Final = 1 << 62
"""Bytes of room on a disk at which nobody has looked yet."""
DAMAGED: Final = 5
"""After this many deaths of an rqlited in a row, the last one before it was ready, its data counts
as damaged."""
REBUILD_TRIES: Final = 3
"""How often the member asks in vain before it starts once more on a damaged copy."""
REBUILD_UNANSWERED: Final = 5
"""How often it asks in vain before it starts by itself on an incomplete copy. That takes longer
than ``REBUILD_WINDOW``, or a slow leader's order would always come too late."""
REBUILDS: Final = 2
"""Copies that may be made on one node at the same time."""

assert OFFER_WINDOW + STORE_CREATION_WINDOW < CREATION_DEADLINE < REQUEST_DEADLINE < OFFER_LEASE
assert (3 * KNOWN_NODES + RETIRED) * PEER_BYTES < MESSAGE_BYTES - 3_000, (
    "a heartbeat names known, heard, joining, retired"
)
assert KNOWN_NODES * (PEER_BYTES + 30) < MESSAGE_BYTES / 2, (
    "an answer to a creation names them, with their stores"
)
assert OFFER_WINDOW + CREATION_RETRY < CREATION_DEADLINE
assert WAKE_REPEAT < WAKE_DEADLINE
assert DRAIN_WINDOW < VOTE_WINDOW
assert SEAL_WINDOW < VOTE_WINDOW
assert COMPARE_WINDOW < VOTE_WINDOW, "a vote is void after that"
assert QUORUM_POLL < WAKE_DEADLINE
assert RESTART_BACKOFF < RESTART_BACKOFF_MAX
assert PROMISE_WINDOW << PROMISE_DOUBLES < REBUILD_WINDOW < JOIN_LEASE < COPY_HOLD < COPY_WINDOW
assert LEASE < DROP_TRIES * DROP_REPEAT < DROP_DEADLINE / 2, "a second member can be asked"
assert BUCKETS <= 256, "a leaf's number is one byte on the wire"
assert 2 * NAME_LENGTH * 2 + 1 < 255, "an internal name, underscores doubled, is one path component"
