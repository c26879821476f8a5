"""Join tokens: ``torpor_join_<hash of the CA>_<expiry>_<secret>``.

The token's secret is an HMAC of its expiry under the cluster's current secret. So nothing is
stored, every node accepts it, and a rotation of the cluster's secret ends all tokens.

That secret is never sent. Each side proves it by an HMAC over the certificate of this one
connection. A retired machine still has the CA's key, and could otherwise collect tokens.

An operator can also choose a token before the cluster exists, so that all machines get the same
command. Such a *preshared* token pins no CA, and does not expire. Only the nodes that were given it
accept it, and only until the cluster's secret is rotated.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from pathlib import Path
from typing import Final

from attrs import field, frozen

from runtime.common.machine.directories import write_atomic
from runtime.node.network.identity import DIRECTORY

LIFETIME_S: Final = 3600.0
"""The lifetime in seconds of the token that ``torpor init`` prints. It is also the default for
later tokens."""
_FORM: Final = re.compile(r"torpor_join_([0-9a-f]{64})_([0-9]{1,12})_([0-9a-f]{32})")

_PRESHARED: Final = re.compile(r"(?!torpor_)[!-~]{32,256}")
"""The form of a token that the operator chooses. It must be long, because a machine that poses as a
node can try guesses offline. It must not begin with ``torpor_``, so that an API key or a truncated
join token is not mistaken for one."""
PRESHARED_FORM: Final = "at least 32 random characters, as from `openssl rand -hex 32`"
_FILE: Final = "join.token"


@frozen
class Token:
    """A join token. ``ca_hash`` pins the cluster's CA (see :mod:`torpor.pins`), and
    ``expires`` is in Unix seconds. They are empty and 0 in a preshared token."""

    ca_hash: str
    expires: int
    secret: bytes = field(repr=False)

    @classmethod
    def issue(cls, cluster_secret: bytes, ca_hash: str, expires: int) -> Token:
        secret = hmac.digest(cluster_secret, b"torpor join token 1\0%d" % expires, "sha256")
        return cls(ca_hash, expires, secret[:16])

    @classmethod
    def parse(cls, text: str) -> Token | None:
        if _PRESHARED.fullmatch(text.strip()):
            secret = hashlib.sha256(b"torpor preshared token\0" + text.strip().encode()).digest()
            return cls("", 0, secret[:16])
        match = _FORM.fullmatch(text.strip())
        return None if match is None else cls(match[1], int(match[2]), bytes.fromhex(match[3]))

    @property
    def is_preshared(self) -> bool:
        return not self.ca_hash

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


def keep(data_dir: Path, token: Token, cluster_secret: bytes) -> None:
    """Have the node accept a preshared token, in place of any earlier one. Raises OSError.

    The token is bound to the cluster secret that was current when the node first got the token, and
    is valid only until that secret is rotated. Storing it again does not renew it. Otherwise a
    container that repeats its command, or a deployment that is rolled back, would let a retired
    machine back in after a rotation."""
    bindings = _read(data_dir)
    binding = bindings.pop(token.secret, hmac.digest(cluster_secret, token.secret, "sha256"))
    bindings[token.secret] = binding
    content = "".join(f"{secret.hex()} {bound.hex()}\n" for secret, bound in bindings.items())
    write_atomic(data_dir / DIRECTORY / _FILE, content.encode(), private=True)


def kept(data_dir: Path, cluster_secret: bytes) -> Token | None:
    """Return the preshared token that the node accepts, if any. Raises OSError."""
    if not (bindings := _read(data_dir)):
        return None
    secret, binding = bindings.popitem()
    is_current = hmac.compare_digest(binding, hmac.digest(cluster_secret, secret, "sha256"))
    return Token("", 0, secret) if is_current else None


def _read(data_dir: Path) -> dict[bytes, bytes]:
    """Read all preshared tokens that this node has had, with the newest last. The result maps each
    token's secret to its *binding*, an HMAC under the cluster secret that was current when the
    token was first stored."""
    try:
        words = [*map(bytes.fromhex, (data_dir / DIRECTORY / _FILE).read_text("ascii").split())]
        return dict(zip(words[::2], words[1::2], strict=True))
    except FileNotFoundError:
        return {}
    except ValueError:
        raise OSError(f"{_FILE} is damaged: delete it, and choose a new token") from None
