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
"""Unauthenticated connections. Beyond this, the oldest one from the busiest address is closed, so
idle sockets cannot lock out a new peer, which needs about 50 ms."""
UPGRADE_TIMEOUT: Final = 5.0
CONNECTIONS_PER_PEER: Final = 3
"""Two nodes that dial each other at once have two for a while. When a peer has more, its own oldest
one is closed, since after a power cut the newest is the one that lives."""
UNKNOWN_SHARE: Final = 4
"""Unknown peers may have one in so many of ``node.max_connections``. The rest is kept for known
peers."""
CLOSE_TIMEOUT: Final = 5.0
"""py-libp2p's ``close`` can hang for more than 10 s when the peer was stopped."""
GRACEFUL_CLOSE: Final = 0.5
"""Timeout for closing a stream, or all connections at shutdown. Peers notice anyway."""
KEEPALIVE: Final = (5, 3, 3)
"""TCP keepalive: seconds idle, seconds between probes, number of probes. By default a hung or
vanished peer is never noticed."""
USER_TIMEOUT: Final = 10.0

READ_BYTES: Final = 16 << 10
"""So much is read from a connection at once."""
YIELD_BYTES: Final = 1 << 10
"""A reader yields to other tasks after this many bytes from one stream."""

# Streams.
STREAMS_PER_PEER: Final = 24
"""Inbound streams that one peer may have open: one for gossip and a direct one for each connection,
and those of its requests."""
NEGOTIATION_TIMEOUT: Final = 5.0
UNREAD: Final = 8 << 20
"""Bytes received and not read yet, over all streams of one connection. yamux does not enforce its
windows here, so a peer that ignores them is disconnected."""

# Gossip.
RPC_BYTES: Final = 4 * limits.MESSAGE_BYTES
GOSSIP_QUEUE: Final = 4096
"""Gossip frames that wait for one peer. With its own limit of 32 py-libp2p silently loses bursts
(10 of 500 arrived)."""
AUTHOR_RATE: Final = 100.0
AUTHOR_BURST: Final = 1000.0
"""Broadcasts of one author, per second and at once."""
OWN_BURST: Final = AUTHOR_BURST / 2
"""A node itself sends at most so many at once. So even one that restarts in the middle of a burst
is no flood for others."""
FORWARDER_RATE: Final = 1000.0
FORWARDER_BURST: Final = 10_000.0
"""Broadcasts that one peer passes on, its own and duplicates included. More than that a node cannot
check."""
UNKNOWN_AUTHOR_RATE: Final = 20.0
UNKNOWN_AUTHOR_BURST: Final = 200.0
"""Broadcasts of unknown authors that one peer passes on. The authors are new nodes, or names that
were made up."""
REORDERED: Final = 1024
"""A broadcast is rejected once its author has made so many later ones."""
SERIES: Final = 64
"""For so many starts of each author, a node remembers which broadcasts it has had."""
FLOOD: Final = 500
"""So many rejected broadcasts within :data:`BAN` seconds are a flood. The peer is disconnected for
that long, and twice as long the next time."""
BAN: Final = 10.0
BAN_MAX: Final = 600.0

# Direct streams.
OUTBOX: Final = 4096
"""Messages that wait for one peer. When there are more, the oldest is dropped."""
STALE: Final = 5.0
"""A message that has waited for so long is not sent any more: the protocol has repeated it if it
matters."""
BROADCASTS: Final = 4096
WRITE_BYTES: Final = 64 << 10
"""So many bytes of frames are joined in one write."""
WRITE_TIMEOUT: Final = 4.0
"""This is below the 5 s after which yamux itself gives up a stream. So the node sees the true
cause: a peer that takes no data."""
REOPEN: Final = 0.2
"""The pause before a failed direct stream is opened again."""
DIRECT_RATE: Final = 2000.0
DIRECT_BURST: Final = 10_000.0
"""Direct messages of one peer, per second and at once. When there are more, its stream is read more
slowly, and the stream's own flow control holds the peer back."""

# Requests.
REQUEST_BYTES: Final = 1 << 20
"""The largest payload of a request and of a response. It is far below the 4 MiB above which
py-libp2p's reads stop."""
KIND_LENGTH: Final = 64
DETAIL: Final = 500
SERVED_PER_PEER: Final = 8
"""Requests of one peer that are served at the same time."""
REQUESTS_PER_PEER: Final = 8
"""Requests to one peer at the same time. More wait for their turn, within their own timeout."""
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
"""Dials at the same time."""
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
