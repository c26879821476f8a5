"""All limits of the transport in one place; they are checked against each other at import.

One peer that has the cluster's secret never takes what the others need, whatever it does.
Without the secret it never gets as far as a message.

Times are in seconds, sizes in bytes. :mod:`protocol.limits` has more bounds for messages.
"""

from __future__ import annotations

from typing import Final

from protocol import limits

# Connections.
PENDING: Final = 256
"""The limit on unauthenticated connections. Beyond it, the oldest one from the busiest address is
closed, so idle sockets cannot lock out a new peer, which needs about 50 ms."""
UPGRADE_TIMEOUT: Final = 5.0
CONNECTIONS_PER_PEER: Final = 3
"""The limit on connections to one peer. Two nodes that dial each other at once have two for a
while. Beyond the limit, that peer's oldest connection is closed, since after a power cut only the
newest one is alive."""
UNKNOWN_SHARE: Final = 4
"""Unknown peers may have one in so many of ``node.max_connections``. The rest is kept for known
peers."""
CLOSE_TIMEOUT: Final = 5.0
"""The timeout for closing a connection. py-libp2p's ``close`` can hang for more than 10 s when the
peer was stopped."""
GRACEFUL_CLOSE: Final = 0.5
"""The timeout for rejecting a request as busy, and for closing all connections at shutdown."""
KEEPALIVE: Final = (5, 3, 3)
"""TCP keepalive: seconds idle, seconds between probes, number of probes. By default a hung or
vanished peer is never noticed."""
USER_TIMEOUT: Final = 10.0

READ_BYTES: Final = 16 << 10
"""The most bytes that one read takes from a connection."""
YIELD_BYTES: Final = 1 << 10
"""A reader yields to other tasks after this many bytes from one stream."""

# Streams.
STREAMS_PER_PEER: Final = 24
"""Inbound streams that one peer may have open: one for gossip and a direct one for each connection,
and those of its requests."""
NEGOTIATION_TIMEOUT: Final = 5.0
UNREAD: Final = 8 << 20
"""The limit on bytes that were received but not read yet, over all streams of one connection. yamux
does not enforce its windows here, so a peer that ignores them is disconnected."""

# Gossip.
RPC_BYTES: Final = 4 * limits.MESSAGE_BYTES
GOSSIP_QUEUE: Final = 4096
"""The number of gossip frames that may wait for one peer. With its own limit of 32, py-libp2p
silently loses bursts (10 of 500 arrived)."""
AUTHOR_RATE: Final = 100.0
AUTHOR_BURST: Final = 1000.0
"""The rate (per second) and the burst size that are allowed for the broadcasts of one author."""
OWN_BURST: Final = AUTHOR_BURST / 2
"""The burst size of a node's own broadcasts. It is half of what others accept, so that even a node
that restarts in the middle of a burst does not appear to flood."""
FORWARDER_RATE: Final = 1000.0
FORWARDER_BURST: Final = 10_000.0
"""The rate and the burst size for the broadcasts that one peer forwards, including its own and
duplicates. A node cannot check more than that."""
UNKNOWN_AUTHOR_RATE: Final = 20.0
UNKNOWN_AUTHOR_BURST: Final = 200.0
"""The rate and the burst size for broadcasts of unknown authors that one peer forwards. Such
authors are new nodes, or names that were made up."""
REORDERED: Final = 1024
"""A broadcast is rejected once its author has made so many later ones."""
SERIES: Final = 64
"""A node remembers which broadcasts it has received for this many starts of each author."""
FLOOD: Final = 500
"""More than this many rejected broadcasts within :data:`BAN` seconds count as a flood. The peer is
disconnected for that long, and for twice as long the next time."""
BAN: Final = 10.0
BAN_MAX: Final = 600.0

# Direct streams.
OUTBOX: Final = 4096
"""The number of messages that may wait for one peer. Beyond it, the oldest is dropped."""
STALE: Final = 5.0
"""A message that has waited for so long is not sent any more: the protocol has repeated it if it
matters."""
BROADCASTS: Final = 4096
WRITE_BYTES: Final = 64 << 10
"""The most bytes of frames that are joined in one write."""
WRITE_TIMEOUT: Final = 4.0
"""The timeout of one write. It is below the 5 s after which yamux itself gives up a stream, so the
node sees the true cause, which is a peer that accepts no data."""
REOPEN: Final = 0.2
"""The pause before a failed direct or gossip stream is opened again."""
DIRECT_RATE: Final = 2000.0
DIRECT_BURST: Final = 10_000.0
"""The rate (per second) and the burst size for the direct messages of one peer. Beyond them, its
stream is read more slowly, and the stream's own flow control holds the peer back."""

# Requests.
REQUEST_BYTES: Final = 1 << 20
"""The largest payload of a request and of a response. It is far below the 4 MiB above which
py-libp2p's reads stop."""
KIND_LENGTH: Final = 64
DETAIL: Final = 500
SERVED_PER_PEER: Final = 8
"""The number of one peer's requests that may be served concurrently."""
REQUESTS_PER_PEER: Final = 8
"""The limit on concurrent requests to one peer. Further requests wait, within their own timeout."""
SERVE_TIMEOUT: Final = 60.0

# Peers.
PEERS: Final = limits.KNOWN_NODES
ADDRESSES_PER_PEER: Final = 8
ADDRESS_LENGTH: Final = 300
DIAL_INTERVAL: Final = 1.0
"""The time between two rounds of dialling, and the first pause after a failed dial. The pause
doubles up to ``discovery.discovery_interval``."""
DIAL_TIMEOUT: Final = 5.0
DIALS: Final = 8
"""The limit on concurrent dials."""
RESTART: Final = 1.0
"""The pause before libp2p is started again, if it ever ends by itself."""

assert limits.MESSAGE_BYTES + 4096 < RPC_BYTES, (
    "a message and its envelope fit into one gossip frame"
)
assert limits.MESSAGE_BYTES + 4 <= WRITE_BYTES
assert 2 * CONNECTIONS_PER_PEER + SERVED_PER_PEER < STREAMS_PER_PEER, (
    "requests leave room for the two persistent streams"
)
assert REQUEST_BYTES + 4096 < 4 << 20
assert AUTHOR_BURST < REORDERED, "a burst may arrive in any order"
assert BAN < BAN_MAX
