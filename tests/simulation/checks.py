"""Checks that look into the disks, the bucket and the nodes. Each raises AssertionError."""

from __future__ import annotations

import contextvars
import tempfile
from collections.abc import Iterable, Sized
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import attrs
import trio

from runtime.cli.extracting import sources
from runtime.common.pages import boltdb
from runtime.node.history.bucket.prefix import Prefix
from runtime.node.history.directory import History, write_of
from runtime.node.history.segment import Segment
from tests.common.pages.replica import Sandbox, rows_of
from tests.simulation.bucket import Client
from tests.simulation.cluster import APP, Cluster, objects
from tests.simulation.tenant import EVERYTHING, Rows, Tenant, rows_from

DAY = 86400
KEEP = 7 * DAY
"""The default of ``history.keep``."""
MARGIN = 3600
"""A state counts as kept only if it stays so for this many seconds, while a client retries."""
_MEASURED_S = 1.1
"""A node measures its lag once a second, so that may not include a younger write."""


def no_errors(cluster: Cluster) -> None:
    if cluster.errors:
        raise cluster.errors[0]


def same_rows(found: Rows, expected: Rows, what: str) -> None:
    if found != expected:
        extra, missing = found.items() - expected.items(), expected.items() - found.items()
        raise AssertionError(f"{what} has {sorted(extra)}, where SQLite has {sorted(missing)}")


def _prefix(cluster: Cluster) -> Prefix:
    return Prefix(objects(Client(cluster.bucket, direct=True)))


def _segments(cluster: Cluster, tenant: Tenant) -> dict[str, list[Segment]]:
    """Return the segments of a tenant's history on each disk, and in the bucket."""
    on_disks = {
        machine.name: History(machine.directories.histories / tenant.id).segments()
        for machine in cluster.machines
    }
    return on_disks | {"the bucket": [*_prefix(cluster).listing(tenant.id)]}


def file_counts(cluster: Cluster, tenant: Tenant) -> list[int]:
    return [len(segments) for segments in _segments(cluster, tenant).values()][:-1]


def traces(cluster: Cluster, tenant: Tenant) -> list[str]:
    """Return the directories and the objects that a dropped database has left."""
    found = [name for name in cluster.bucket.objects if f"/db/{tenant.id}/" in name]
    for machine in cluster.machines:
        found += map(str, machine.directories.data_dir.glob(f"*/{tenant.id}"))
    return found


def inherited(cluster: Cluster, tenant: Tenant) -> list[str]:
    """Return the segments of an erased database in other histories. A fork may keep only a full
    checkpoint of the position at which one of its own generations begins."""
    prefix = _prefix(cluster)
    folders = {name.split("/")[-2] for name in cluster.bucket.objects if "/db/" in name}
    places = {("the bucket", folder): [*prefix.listing(folder)] for folder in folders}
    for machine in cluster.machines:
        for path in machine.directories.histories.glob("*/"):
            places[machine.name, path.name] = History(path).segments()
    found: list[str] = []
    for (place, history), segments in places.items():
        origins = [it.origin[:2] for it in segments if it.history == history]
        for segment in segments:
            is_full = segment.kind == "checkpoint" and not segment.parent
            is_origin = is_full and (tenant.id, segment.position) in origins
            if segment.history == tenant.id and not is_origin:
                found.append(f"{segment.name} in {history} on {place}")
    return sorted(found)


def expired(cluster: Cluster, tenant: Tenant) -> None:
    """No write is kept for much longer than the retention."""
    oldest = (cluster.now() - 4 * KEEP) * 1e9
    for place, segments in _segments(cluster, tenant).items():
        old = [it.name for it in segments if it.kind in ("writes", "tail") and it.time < oldest]
        assert not old, f"{place} keeps writes of weeks ago: {old}"
    for machine in cluster.machines:
        files = machine.directories.replica(f"{APP}_{tenant.name}", tenant.id)
        if not files.raft_log.exists():
            continue
        writes = filter(None, map(write_of, boltdb.backwards(files.raft_log)))
        old = [write.index for write in writes if write.time < oldest]
        if machine.parts.supervisor.run_of(tenant.id) is None:
            assert not old, f"the Raft log on {machine} keeps writes of weeks ago: {old}"
        elif old:
            # Until history has these writes, its checkpoint keeps the rows that they have deleted.
            head = History(machine.directories.histories / tenant.id).timeline().head()
            archived = head.index if head else 0
            assert archived >= max(old), f"{machine} has not archived {old} for weeks"


def is_evicted(cluster: Cluster, tenant: Tenant) -> bool:
    *on_disks, _ = _segments(cluster, tenant).values()
    return all(segment.empty for segments in on_disks for segment in segments)


def is_whole(cluster: Cluster) -> bool:
    """Return whether all nodes know that each database has an intact replica on each of them."""
    peers = {machine.peer for machine in cluster.machines}
    for machine in cluster.machines:
        state = machine.parts.node.state
        for key, record in state.records.items():
            replica = state.replicas.get(key)
            if {member.peer for member in record.joined} != peers or replica is None:
                return False
            if replica.membership.lost or replica.state not in ("active", "idle", "hibernating"):
                return False
    return True


def reported_lag(cluster: Cluster) -> float | None:
    """Return the largest lag of the backup that a node reports, or None if it is unknown."""
    lags = [machine.call(getattr, machine.parts.bucket, "behind") for machine in cluster.running()]
    return None if None in lags or len(lags) < 2 else max(lags)


def backup(cluster: Cluster, tenants: Iterable[Tenant], past: int) -> None:
    """Read the bucket as ``torpor extract`` does. If ``past`` is not 0, it chooses an earlier state
    of each tenant, which is extracted by its time."""
    lag = reported_lag(cluster)
    promised = 0.0 if lag is None else cluster.now() - lag - _MEASURED_S
    for tenant in tenants:
        seen = [state for state in tenant.states if state.seen and state.seen < promised]
        if not seen:
            continue
        allowed = tenant.states[tenant.states.index(seen[-1]) :]
        at = None
        state = seen[-past % len(seen)]
        if past and state.seen > cluster.now() - KEEP + MARGIN:
            allowed, at = [state], round(state.seen * 1e9)
        what = f"at a reported lag of {lag:.0f} s, the backup of {tenant.name}"
        with ThreadPoolExecutor(1) as thread:  # The command runs an event loop of its own.
            run = contextvars.copy_context().run
            rows = thread.submit(run, _extract, cluster, tenant, at, what).result()
        if rows not in [state.rows for state in allowed]:
            same_rows(rows, allowed[0].rows, what)
        cluster.counts["backup read"] += 1


def _extract(cluster: Cluster, tenant: Tenant, at: int | None, what: str) -> Rows:
    with tempfile.TemporaryDirectory(dir=cluster.directory.parent) as scratch:
        source = sources.bucket(_prefix(cluster), at, Path(scratch))
        build = source.databases.get(f"{APP}/{tenant.name}")
        assert build is not None, f"{what} is missing: {source.losses}"
        file = Path(scratch, "outer")
        assert build(file) is not None, f"{what} did not exist then"
        with closing(Sandbox(SimpleNamespace(paths=[file]))) as sandbox:
            return rows_from(rows_of(sandbox.read(EVERYTHING)))


def bounded(cluster: Cluster, tenants: list[Tenant], created: int) -> None:
    """What a cluster holds depends on how many databases it has had, and not on their age. Each
    limit is at least twice what the lives of a search reach."""
    for tenant in tenants:
        for place, segments in _segments(cluster, tenant).items():
            assert len(segments) <= 200, f"{place} has {len(segments)} files of {tenant.name}"
    sizes = {"the bucket": sum(len(data) for data, _ in cluster.bucket.objects.values())}
    for machine in cluster.machines:
        files = machine.directories.histories.rglob("*")
        sizes[machine.name] = sum(file.stat().st_size for file in files)
        entries = sum(map(_entries, machine.parts.node.services))
        assert entries <= 60 * (created + 2), f"the services of {machine} hold {entries} entries"
    for place, size in sizes.items():
        assert size <= 30_000 * (created + 2), f"{place} has {size} bytes of history"
    tasks = trio.lowlevel.current_statistics().tasks_living
    assert tasks <= 300, f"the cluster runs {tasks} tasks"


def _entries(service: object) -> int:
    """Return how many entries the containers of a service have."""
    names = attrs.fields_dict(type(service)) if attrs.has(type(service)) else vars(service)
    values = [getattr(service, name) for name in names]
    return sum(
        len(it) for it in values if isinstance(it, Sized) and not isinstance(it, str | bytes)
    )
