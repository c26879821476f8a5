"""The settings that no longer exist, each with what to do instead.

A removed setting is an error in a user's file and in ``--set``. An earlier release may also have
saved it in a data directory or a bucket, and those must keep working. There it is ignored, and the
operator is notified."""

from __future__ import annotations

from typing import Final

REMOVED: Final = {
    # The keys of the single-cluster mode (R81).
    "database.data_dir": "each database has its own directory below node.data_dir",
    "database.rqlite_port": "each database has one of its own: database.port_range_http_start",
    "database.rqlite_raft_port": "all databases of a node share one: node.raft_port",
    "database.rqlite_join_address": "members join by themselves: discovery.bootstrap_peers",
    # Removed in 0.4.0.
    "gateway.max_depth": "a statement may be nested 1,000 levels deep, as in SQLite",
    "gateway.max_parameters": "a statement may have 32,766 parameters, as in SQLite",
    "gateway.max_transfers": "each of the gateway.workers runs four exports and four imports",
    "gateway.max_waiting": "in each of the gateway.workers, 2,000 queries may wait for a database",
    "gateway.client_timeout": "a client has 20 seconds to send the headers of a request",
    "rqlite.stop_timeout": "rqlited is killed 5 seconds after SIGTERM",
    "recorder.segments": "the recorder keeps eight times recorder.segment_bytes",
    "database.engine": "rqlite is the only engine",
    "database.keep_running": "each database is paused when unused, and resumes without a delay",
    "rqlite.heartbeat_timeout": "the nodes start all elections, after rqlite.leader_timeout",
    "gateway.rqlite_listen": "connect to gateway.listen, with a client of libSQL or of Torpor",
}
"""Maps the key of each removed setting to a clause for messages, which says how Torpor behaves now,
or which setting to use instead."""


def notice(key: str) -> str:
    """Return the text that notifies an operator that the saved setting ``key`` has no effect."""
    return f"{key} is no longer a setting, and is ignored; {REMOVED[key]}"
