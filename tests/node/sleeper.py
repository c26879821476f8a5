"""A hibernating database on a single node, and the ports at which it will wake."""

from __future__ import annotations

from tests.launcher import Node
from tests.waits import until_asleep


async def asleep_with_a_row(w: Node) -> set[int]:
    """A sleeping database ``orders`` with one row. Returns the loopback ports that it had."""
    await w.execute("orders", "CREATE TABLE t (n INT)")
    await w.execute("orders", "INSERT INTO t VALUES (7)")
    ports = loopback_ports(w)
    await until_asleep([w], "orders")
    return ports


def loopback_ports(w: Node) -> set[int]:
    (process,) = w.rqliteds()
    flags = [flag for flag in process.cmdline() if flag.startswith(("-http-addr=", "-raft-addr="))]
    return {int(flag.rpartition(":")[2]) for flag in flags}
