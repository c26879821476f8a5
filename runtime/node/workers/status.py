"""Adds the gateway's URL and the state of its TLS certificate to the node's status and metrics."""

from __future__ import annotations

from typing import Any

from attrs import frozen

from protocol.report.advice import Finding
from runtime.node.network.cluster_ca import IssuedTls
from runtime.node.services.service import Service
from runtime.node.workers.workers import GatewayHost


@frozen
class GatewayStatus(Service):
    gateway: GatewayHost

    def problems(self) -> list[Finding]:
        tls = self.gateway.tls
        if tls is not None and tls.problem:
            return [Finding("warning", "certificate", tls.problem)]
        return []

    def status_fields(self) -> dict[str, Any]:
        tls = self.gateway.tls
        return {
            "gateway": self.gateway.url,
            "tls": None if tls is None else {"ends": tls.ends.isoformat(), "problem": tls.problem},
            "ca": tls.ca.pem if isinstance(tls, IssuedTls) else "",
        }

    def metrics(self) -> dict[str, Any]:
        tls = self.gateway.tls
        ends = None if tls is None else tls.ends.timestamp()
        return {"certificate_expiry_timestamp_seconds": ends}
