"""All limits of the transport in one place; they are checked against each other at import.

The limits apply to each peer, so that no peer can use up the resources that the others need. A
machine without the cluster's secret cannot complete a handshake, and so cannot send any message.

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
"""The timeout in seconds for libp2p's handshakes on a new TCP connection."""
CONNECTIONS_PER_PEER: Final = 3
"""The limit on connections to one peer. Two nodes that dial each other at once have two for a
while. Beyond the limit, that peer's oldest connection is closed, since after a power cut only the
newest one is alive."""
UNKNOWN_SHARE: Final = 4
"""Peers that this node does not know may together use ``node.max_connections`` divided by this
number. The other connections are reserved for known peers."""
CLOSE_TIMEOUT: Final = 5.0
"""The timeout in seconds for closing a connection. py-libp2p's ``close`` can hang for more than 10
s when the peer was stopped."""
GRACEFUL_CLOSE: Final = 0.5
"""The timeout in seconds for rejecting a request as busy, and for closing all connections at
shutdown."""
KEEPALIVE: Final = (5, 3, 3)
"""TCP keepalive: seconds idle, seconds between probes, number of probes. By default a hung or
vanished peer is never noticed."""
USER_TIMEOUT: Final = 10.0
"""``TCP_USER_TIMEOUT``: seconds for which sent data may stay unacknowledged before the kernel
closes the connection."""

READ_BYTES: Final = 16 << 10
"""The most bytes that one read takes from a connection."""
YIELD_BYTES: Final = 1 << 10
"""A reader yields to other tasks after this many bytes from one stream."""

# Streams.
STREAMS_PER_PEER: Final = 24
"""The maximum number of inbound streams that one peer may have open. It needs a gossip stream and a
direct stream on each connection, and one stream for each request."""
NEGOTIATION_TIMEOUT: Final = 5.0
UNREAD: Final = 8 << 20
"""The limit on bytes that were received but not read yet, over all streams of one connection. yamux
does not enforce its windows here, so a peer that ignores them is disconnected."""

# Gossip.
RPC_BYTES: Final = 4 * limits.MESSAGE_BYTES
GOSSIP_QUEUE: Final = 4096
"""The number of gossip frames that may wait for one peer. With its default of 32, py-libp2p
silently loses bursts (10 of 500 arrived)."""
AUTHOR_RATE: Final = 100.0
AUTHOR_BURST: Final = 1000.0
"""``AUTHOR_RATE`` (per second) and ``AUTHOR_BURST`` limit how many broadcasts are accepted from one
*author*, the node that has signed them."""
OWN_BURST: Final = AUTHOR_BURST / 2
"""How many broadcasts this node sends in a burst before it slows down. That is half of what other
nodes accept, so even a node that restarts during a burst is not taken for a flooder."""
FORWARDER_RATE: Final = 1000.0
FORWARDER_BURST: Final = 10_000.0
"""``FORWARDER_RATE`` (per second) and ``FORWARDER_BURST`` limit how many broadcasts are accepted
from one connected peer, whoever has signed them, and including duplicates. A node could not
validate more than that."""
UNKNOWN_AUTHOR_RATE: Final = 20.0
UNKNOWN_AUTHOR_BURST: Final = 200.0
"""``UNKNOWN_AUTHOR_RATE`` (per second) and ``UNKNOWN_AUTHOR_BURST`` limit how many broadcasts one
peer may forward from authors that this node does not know. Such an author is a new node, or a peer
id that was made up."""
REORDERED: Final = 1024
"""How far broadcasts may arrive out of order. One is rejected if its sequence number is at least
this far below the highest that was received from its author."""
SERIES: Final = 64
"""Each start of a node begins a new series of sequence numbers for its broadcasts. To detect
duplicates, a receiver remembers this many series for each author."""
FLOOD: Final = 500
"""If more than this many broadcasts of a peer exceed its rate limit within :data:`BAN` seconds, the
peer is banned: it is disconnected for :data:`BAN` seconds, and for twice as long at each further
ban, up to :data:`BAN_MAX`."""
BAN: Final = 10.0
BAN_MAX: Final = 600.0

# Direct streams.
OUTBOX: Final = 4096
"""The number of messages that may wait for one peer. Beyond it, the oldest is dropped."""
STALE: Final = 5.0
"""Seconds after which a message that is still queued is dropped instead of sent. If the message
matters, the engine has repeated it by then."""
BROADCASTS: Final = 4096
"""The number of this node's broadcasts that may wait to be gossiped."""
WRITE_BYTES: Final = 64 << 10
"""The most bytes of frames that are joined in one write."""
WRITE_TIMEOUT: Final = 4.0
"""The timeout in seconds of one write to a peer. It is below the 5 s after which yamux itself gives
up a stream, so the node sees the true cause, which is a peer that accepts no data."""
REOPEN: Final = 0.2
"""The pause in seconds before a failed direct or gossip stream is opened again."""
DIRECT_RATE: Final = 2000.0
DIRECT_BURST: Final = 10_000.0
"""The rate (per second) and the burst size for the direct messages of one peer. Beyond them, its
stream is read more slowly, and the stream's own flow control holds the peer back."""

# Requests.
REQUEST_BYTES: Final = 1 << 20
"""The maximum size in bytes of the payload of a request or a response. It is far below the 4 MiB
above which py-libp2p's reads stop."""
KIND_LENGTH: Final = 64
DETAIL: Final = 500
"""The most bytes of the reason with which a request is rejected."""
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
"""Seconds between two checks for peers that have to be dialled. It is also the first backoff after
a failed dial, which doubles up to ``discovery.discovery_interval``."""
DIAL_TIMEOUT: Final = 5.0
DIALS: Final = 8
"""The limit on concurrent dials."""
RESTART: Final = 1.0
"""The pause in seconds before libp2p is started again, if it ever ends by itself."""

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
