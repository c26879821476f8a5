"""Join tokens: ``torpor_join_<hash of the CA>_<expiry>_<secret>``.

The token's secret is an HMAC of its expiry under the cluster's current secret. So nothing is
stored, every node accepts it, and a rotation of the cluster's secret ends all tokens.

That secret is never sent. Each side proves it by an HMAC over the certificate of this one
connection. A retired machine still has the CA's key, and could otherwise collect tokens.
"""

from __future__ import annotations

import hmac
import re
from typing import Final

from attrs import field, frozen

LIFETIME_S: Final = 3600.0
"""The lifetime in seconds of the token that ``torpor init`` prints. It is also the default for
later tokens."""
_FORM: Final = re.compile(r"torpor_join_([0-9a-f]{64})_([0-9]{1,12})_([0-9a-f]{32})")


@frozen
class Token:
    """A join token. ``ca_hash`` pins the cluster's CA (see :mod:`runtime.trust.pins`), and
    ``expires`` is in Unix seconds."""

    ca_hash: str
    expires: int
    secret: bytes = field(repr=False)

    @classmethod
    def issue(cls, cluster_secret: bytes, ca_hash: str, expires: int) -> Token:
        secret = hmac.digest(cluster_secret, b"torpor join token 1\0%d" % expires, "sha256")
        return cls(ca_hash, expires, secret[:16])

    @classmethod
    def parse(cls, text: str) -> Token | None:
        found = _FORM.fullmatch(text.strip())
        return None if found is None else cls(found[1], int(found[2]), bytes.fromhex(found[3]))

    @property
    def text(self) -> str:
        return f"torpor_join_{self.ca_hash}_{self.expires}_{self.secret.hex()}"

    def request_proof(self, certificate: bytes) -> str:
        """Return the proof, in hex, that the joining machine sends. ``certificate`` is the server's
        certificate in DER."""
        return hmac.digest(self.secret, b"request\0" + certificate, "sha256").hex()

    def response_proof(self, certificate: bytes, body: bytes) -> str:
        """Return the proof, in hex, that the server sends with the ``body`` of its response."""
        return hmac.digest(self.secret, b"response\0" + certificate + body, "sha256").hex()
