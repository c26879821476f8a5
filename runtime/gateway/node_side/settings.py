"""Reads the keys that verify JSON Web Tokens, when the node starts.

A secret that other users of the machine could read is refused. So is a key that does not fit its
algorithm. Each error is one line with the file and the cause (R61).
"""

from __future__ import annotations

import os
import stat

from runtime.gateway.callers.tokens import BadKey, verification_key
from runtime.gateway.node_side.bind import GatewayFailed
from runtime.gateway.worker_config import Issuer
from runtime.settings.load import JwtIssuer


def read(issuers: tuple[JwtIssuer, ...]) -> tuple[Issuer, ...]:
    """The issuers with their keys. Raises :class:`runtime.gateway.node_side.bind.GatewayFailed`."""
    return tuple(_read(one) for one in issuers)


def _read(issuer: JwtIssuer) -> Issuer:
    path = issuer.key_file
    try:
        with path.open("rb") as file:
            mode = stat.S_IMODE(os.fstat(file.fileno()).st_mode)
            data = file.read(64 * 1024)
    except OSError as error:
        raise GatewayFailed(f"security.jwt: {path} cannot be read: {error.strerror}") from None
    if issuer.algorithm == "HS256":
        if mode & 0o077:
            raise GatewayFailed(
                f"security.jwt: {path} holds a secret, and others may read it: chmod 600 {path}"
            )
        data = data.strip()
    try:
        verification_key(issuer.algorithm, data)
    except BadKey as error:
        raise GatewayFailed(f"security.jwt: {path}: {error}") from None
    return Issuer(
        issuer.algorithm,
        data,
        issuer.audience,
        issuer.application_claim,
        issuer.scope_claim,
        issuer.database_claim,
    )
