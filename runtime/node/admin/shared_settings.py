"""Finds the settings with the scope ``cluster`` that differ between the nodes.

The nodes are queried only while somebody requests the status. A node that does not respond has a
finding of its own, and so has one whose release does not know the query or a setting."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from attrs import astuple

from protocol.report.advice import Finding
from runtime.common.settings.load import Settings, fields_of, of_cluster, sections
from runtime.common.trust.credentials import Issuer
from runtime.node.history.bucket.encryption import Secret

_ISSUERS: Final = "security.jwt"
_SECRET: Final = "history.secret_file"
"""These two settings name files with keys. The paths may differ, but the keys must not. Nodes
exchange digests of them, and the status shows not even those."""


def values(settings: Settings, issuers: Iterable[Issuer], secret: Secret | None) -> dict[str, str]:
    """Return this node's values as texts, by the key of each setting. ``issuers`` and ``secret``
    are what the node has read from the files of those settings."""
    texts = {
        f"{section}.{name}": kind.write(getattr(getattr(settings, section), name))
        for section, defaults in sections().items()
        for name, kind, _, _ in fields_of(defaults)
    }
    described = sorted(repr(astuple(issuer)) for issuer in issuers)
    texts[_ISSUERS] = hashlib.sha256("".join(described).encode()).hexdigest()
    texts[_SECRET] = secret.id.hex() if secret is not None else ""
    return {key: texts[key] for key in of_cluster()}


def differences(reported: Mapping[str, Mapping[str, str]]) -> Iterator[Finding]:
    """Report each setting that differs. ``reported`` has the :func:`values` of each node."""
    for key in sorted(of_cluster()):
        peers_by_value: dict[str, list[str]] = {}
        for peer in sorted(reported):
            if key in reported[peer]:
                peers_by_value.setdefault(reported[peer][key], []).append(peer)
        if len(peers_by_value) < 2:
            continue
        groups: list[str] = []
        for value, peers in peers_by_value.items():
            shown = value
            if key in (_ISSUERS, _SECRET):
                shown = "another" if groups else "one value"
            groups.append(f"{shown} on {', '.join(peers)}")
        summary = f"{key} differs between the nodes: {'; '.join(groups)}"
        yield Finding("warning", "settings-differ", summary, "Give all nodes the same value.")
