"""Finds the settings with the scope ``cluster`` that differ between the nodes.

The nodes are queried only while somebody requests the status. A node that does not respond, or
whose release does not know the query or a setting, is left out of the comparison, because the
status reports it in another finding."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from attrs import astuple, evolve

from protocol.report.advice import Finding
from runtime.common.settings.load import Settings, fields_of, of_cluster, sections
from runtime.common.trust.credentials import Issuer
from runtime.node.history.bucket.encryption import Secret

_ISSUERS: Final = "security.jwt"
_SECRET: Final = "history.secret_file"
"""``_ISSUERS`` and ``_SECRET`` are the two settings that name files with keys. The paths may differ
between nodes, but the keys must not. So nodes compare digests of the keys, which the status does
not show."""


def values(settings: Settings, issuers: Iterable[Issuer], secret: Secret | None) -> dict[str, str]:
    """Return this node's value of each setting that all nodes should share, as text, by the
    setting's key. ``issuers`` and ``secret`` are the JWT issuers and the history secret that the
    node has read from files. They are represented by digests."""
    texts = {
        f"{section}.{name}": kind.write(getattr(getattr(settings, section), name))
        for section, defaults in sections().items()
        for name, kind, _, _ in fields_of(defaults)
    }
    described = sorted(map(_described, issuers))
    texts[_ISSUERS] = hashlib.sha256("".join(described).encode()).hexdigest()
    texts[_SECRET] = secret.id.hex() if secret is not None else ""
    return {key: texts[key] for key in of_cluster()}


def _described(issuer: Issuer) -> str:
    """Describe an issuer without the keys from a URL, which each node fetches at another time."""
    configured = evolve(issuer, key=b"") if issuer.jwks_url else issuer
    return repr(astuple(configured))


def differences(reported: Mapping[str, Mapping[str, str]]) -> Iterator[Finding]:
    """Yield a finding for each setting that should be equal on all nodes, but is not. ``reported``
    has the :func:`values` of each node, by peer id."""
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
