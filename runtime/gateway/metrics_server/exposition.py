"""The metrics of a node, in the form that Prometheus reads (R62).

No label has values that a client chooses. So the number of series does not grow with databases or
applications, and the metrics name none of them.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from itertools import accumulate
from typing import Any, Final

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    InfoMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector

from runtime import __version__
from runtime.common.channel.histogram import BOUNDS

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
GAUGES: Final = {
    "databases_underreplicated": "Databases with too few replicas on live nodes.",
    "databases_without_quorum": "Databases that lack a majority of replicas on live nodes.",
    "databases_in_conflict": "Databases whose name exists twice, or whose replicas differ.",
    "clock_offset_seconds": "How far this machine's clock is ahead of the cluster's time.",
    "database_hourly_wakes_max": "The most wakes of any replica here, in this or the last hour.",
    "repairs_in_progress": "Databases whose missing replica this node is helping to replace.",
    "replicas_replacing": "Replicas on this node whose database is replacing a member.",
    "starts_waiting": "Replicas that wait to start here, and queued wakes and creations.",
    "replicas": "Databases that have a replica on this node.",
    "replicas_awake": "Replicas that are awake here.",
    "replicas_paused": "Awake replicas whose rqlited is paused here, because nothing needs it.",
    "replicas_awake_limit": "The setting database.max_databases.",
    "peers_known": "Nodes of the cluster, this one included.",
    "peers_live": "Nodes whose heartbeats arrive here, this one included.",
    "stored_bytes": "The total size of the replicas on this node.",
    "disk_free_bytes": "Free space on the disk of the data directory.",
    "disk_size_bytes": "The size of the disk of the data directory.",
    "writes_refused": "1 while this node accepts only deletes, because its disk is nearly full.",
    "rqlited_resident_memory_bytes": "Memory of all rqlited processes of this node.",
    "certificate_expiry_timestamp_seconds": "When the TLS certificate for clients expires.",
    "backup_missing": "1 while this node has no bucket, and no operator has waived the backup.",
    "bucket_lag_seconds": "The age of the oldest write that the bucket may lack. NaN: unknown.",
    "bucket_faults": "Current bucket faults: failed restore tests, gaps and unreadable objects.",
}
COUNTERS: Final = {
    "request_bytes": "Bytes received in the bodies of clients' requests.",
    "response_bytes": "Bytes sent in the bodies of responses to clients.",
    "rqlited_cpu_seconds": "CPU time of this node's rqlited processes, each up to its last sample.",
    "node_cpu_seconds": "CPU time of the node's own process.",
    "bucket_requests": "Requests of this node to the bucket.",
    "bucket_restore_tests": "Restores from the bucket that this node has tested.",
}
HISTOGRAMS: Final = {
    "request": "Time from a request's headers to the end of its response, excluding long polls.",
    "create": "Time from the first request for a new database until its replica here serves.",
    "wake": "Time from the request to wake a replica here until it serves.",
    "sleep": "Time from this node's decision to hibernate a database until the database sleeps.",
}


def exposition(figures: Mapping[str, Any]) -> bytes:
    """Render the result of the node's ``figures`` operation in Prometheus's text format."""
    registry = CollectorRegistry()
    registry.register(_Figures(figures))
    return generate_latest(registry)


class _Figures(Collector):
    def __init__(self, figures: Mapping[str, Any]) -> None:
        self._figures = figures

    def collect(self) -> Iterator[Metric]:
        figures = dict(self._figures)
        if figures["bucket_requests"] is not None and figures["bucket_lag_seconds"] is None:
            # An unknown lag arrives as None, because JSON has no NaN.
            figures["bucket_lag_seconds"] = math.nan
        if figures["clock_offset_seconds"] is None:
            figures["clock_offset_seconds"] = math.nan
        about = {"version": __version__, "node": figures["name"]}
        yield InfoMetricFamily("torpor_node", "The name and the version of this node.", about)
        for family, table in ((GaugeMetricFamily, GAUGES), (CounterMetricFamily, COUNTERS)):
            for name, text in table.items():
                if figures[name] is not None:
                    yield family(f"torpor_{name}", text, figures[name])
        for what, text in HISTOGRAMS.items():
            histogram = figures["durations"][what]
            bounds = [*(str(float(bound)) for bound in BOUNDS), "+Inf"]
            counts: list[int] = histogram["counts"]
            buckets = list(zip(bounds, accumulate(counts), strict=True))
            name = f"torpor_{what}_duration_seconds"
            yield HistogramMetricFamily(name, text, buckets, histogram["seconds"])
        yield from self._labelled()

    def _labelled(self) -> Iterator[Metric]:
        phases = GaugeMetricFamily(
            "torpor_databases", "Databases of the whole cluster.", labels=["phase"]
        )
        failed = CounterMetricFamily(
            "torpor_wakes_failed", "Wakes that this node rejected or gave up.", labels=["reason"]
        )
        requests = CounterMetricFamily(
            "torpor_requests",
            "Requests that clients sent to this node. An error within a response has the code of "
            "its problem.",
            labels=["endpoint", "code", "problem"],
        )
        unhealthy = GaugeMetricFamily(
            "torpor_peer_unhealthy",
            "1 for each node that is up but cannot host replicas.",
            labels=["peer", "reason"],
        )
        for family, rows in (
            (unhealthy, self._figures["peers_unhealthy"]),
            (phases, self._figures["databases"].items()),
            (failed, self._figures["wakes_failed"].items()),
            (requests, self._figures["requests"]),
        ):
            for *labels, value in rows:
                family.add_metric([str(label) for label in labels], value)
            yield family
