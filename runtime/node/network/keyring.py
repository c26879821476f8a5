"""The cluster's secrets, and which peers they admit (P77).

The *founding* secret never changes. It gives the cluster its id, its certificate authorities and
the key of libp2p's private network, none of which admits anybody. Each rotation adds a secret, and
the newest is *current*. Rotations merge as a set, so concurrent ones converge.

A peer is admitted if it has proved the current secret, or if the rotation which made that secret
names it as a member. So a member that was down needs only its own key to catch up, and an older
secret is of no use under any other peer id.

Both sides send a greeting right after Noise, before any stream exists:

    [the receiver's standing: 1 byte][count: 1 byte][a proof for each secret, oldest first]

A proof is an HMAC of both peer ids, which Noise has authenticated. So nobody else can replay it.

See ``specs/design/security.md#rotating-the-secret``.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Callable, Collection, Iterable
from typing import Annotated, Final

import msgspec
from attrs import define, field

from runtime.common.trust.credentials import Credentials

KEPT: Final = 32
"""How many of the newest secrets a node proves when it connects to a peer. A node that has missed
more rotations than this needs a copy of another node's ``identity/cluster.secret``."""
PROOF_BYTES: Final = 16

_HEAD: Final = "/key/swarm/psk/1.0.0/\n/base16/\n"
_INHERITED: Final = "inherited="
_ADMITTED, _UNKNOWN, _RETIRED = range(3)


class Secret(msgspec.Struct, frozen=True, omit_defaults=True):
    """One version of the cluster secret. ``number`` counts the rotations, and is 0 for the secret
    with which the cluster was founded."""

    number: Annotated[int, msgspec.Meta(ge=0, lt=2**32)]
    key: Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]
    tokens_until: int = 0
    """If this rotation ends the tenants' tokens, the time in Unix seconds at which all earlier
    tokens expire. New tokens are then signed with this secret. It is 0 if the tokens stay valid."""
    members: tuple[str, ...] = ()
    """The peers that may fetch this secret."""
    retired: tuple[str, ...] = ()
    """The peers that were retired before this secret was made. A peer that was retired later might
    know it, which calls for another rotation."""

    @property
    def id(self) -> str:
        """An identifier of this secret, which reveals nothing of its key."""
        digest = hashlib.sha256(b"torpor secret id 1\0" + self.key).hexdigest()
        return f"{self.number}-{digest[:16]}"

    def __repr__(self) -> str:
        return f"Secret({self.id})"


@define
class Keyring:
    """The cluster's secrets, and the peers that are known to hold the current one. ``rotations`` is
    in ascending order, and changes while the node runs."""

    founding: bytes = field(repr=False)
    rotations: tuple[Secret, ...] = ()
    inherited: Credentials | None = None
    """The credentials of the cluster from which this one was restored. If they are set, this
    cluster derives none of its own."""
    holders: set[str] = field(factory=set[str], eq=False)
    """The peers that are known to have the current secret."""
    retired: Callable[[], Collection[str]] = field(default=tuple, eq=False)
    on_greeted: Callable[[str], None] = field(default=lambda _peer: None, eq=False)
    """Is called with the id of each peer that has been admitted on a new connection."""
    on_excluded: Callable[[str, bool], None] = field(default=lambda _by, _retired: None, eq=False)
    """Is called when a peer has a newer secret, and will not share it with this node. The arguments
    are that peer's id, and whether the reason is that this node was retired."""

    @classmethod
    def parse(cls, text: bytes) -> Keyring:
        """Parse the contents of ``identity/cluster.secret``, as :meth:`text` returns them. Raises
        ValueError."""
        if not text.startswith(_HEAD.encode()):
            raise ValueError("it is not a swarm key")
        digits, *lines = text[len(_HEAD) :].decode().split()
        if len(founding := bytes.fromhex(digits)) != 32:
            raise ValueError("the key is not 32 bytes long")
        try:
            inherited = None
            if lines and lines[0].startswith(_INHERITED):
                line = lines.pop(0).removeprefix(_INHERITED)
                inherited = msgspec.json.decode(line, type=Credentials)
            rotations = [msgspec.json.decode(line, type=Secret) for line in lines]
            return cls(founding, (), inherited).merged(rotations)
        except msgspec.MsgspecError:
            raise ValueError("a rotation is damaged") from None

    def text(self) -> bytes:
        """Return the contents of ``identity/cluster.secret``: the founding secret as libp2p's swarm
        key, then a line of JSON for inherited credentials, and one for each rotation."""
        lines = [msgspec.json.encode(rotation) + b"\n" for rotation in self.rotations]
        if self.inherited is not None:
            lines.insert(0, _INHERITED.encode() + msgspec.json.encode(self.inherited) + b"\n")
        return f"{_HEAD}{self.founding.hex()}\n".encode() + b"".join(lines)

    @property
    def secrets(self) -> tuple[Secret, ...]:
        """The newest :data:`KEPT` secrets, oldest first. On each new connection, this node proves
        that it has them."""
        return (Secret(0, self.founding), *self.rotations)[-KEPT:]

    @property
    def current(self) -> Secret:
        return self.rotations[-1] if self.rotations else Secret(0, self.founding)

    def merged(self, others: Iterable[Secret]) -> Keyring:
        """Return a keyring that also has the rotations in ``others``. Only the newest rotation
        keeps its lists of peers, because an older one never becomes current again. A rotation that
        has ended tokens is kept for ever, or those tokens would be valid again."""
        by_id = {
            rotation.id: rotation for rotation in (*others, *self.rotations) if rotation.number
        }
        ordered = sorted(by_id.values(), key=lambda rotation: (rotation.number, rotation.id))
        kept = [secret for secret in ordered[:-KEPT] if secret.tokens_until] + ordered[-KEPT:]
        older = [
            Secret(rotation.number, rotation.key, rotation.tokens_until) for rotation in kept[:-1]
        ]
        return Keyring(self.founding, (*older, *kept[-1:]), self.inherited)

    def entitled(self, peer: str) -> bool:
        """Return whether the current secret may be sent to ``peer``: it has the secret already or
        is listed in the last rotation, and it is not retired."""
        named = peer in self.holders or peer in self.current.members
        return named and peer not in self.retired()

    def admits(self, peer: str) -> bool:
        """Return whether messages from ``peer`` are accepted. Before the first rotation, all are.

        A retired peer that has the current secret is admitted too, since it could come back under a
        new peer id anyway. It stops when a heartbeat shows it that it is retired."""
        return not self.rotations or peer in self.holders or self.entitled(peer)

    def greeting(self, me: str, peer: str) -> bytes:
        """Return the bytes that this node sends to ``peer`` on a new connection. They say whether
        it admits that peer, and prove each of its :attr:`secrets`."""
        standing = _RETIRED if peer in self.retired() else _UNKNOWN
        proofs = [_proof(secret, me, peer) for secret in self.secrets]
        return bytes((_ADMITTED if self.admits(peer) else standing, len(proofs))) + b"".join(proofs)

    def greeted(self, me: str, peer: str, greeting: bytes) -> bool:
        """Check the proofs of secrets that ``peer`` has sent on a new connection, and note whether
        it has the current secret. Returns whether the connection may stay open."""
        proofs = [greeting[at : at + PROOF_BYTES] for at in range(2, len(greeting), PROOF_BYTES)]
        expected = _proof(self.current, peer, me)
        proved = [hmac.compare_digest(expected, proof) for proof in proofs]
        if any(proved):
            self.holders.add(peer)
            # Believe that this node is excluded only if the peer has proved this node's current
            # secret, and has a newer one too.
            if not proved[-1] and greeting[0] != _ADMITTED:
                self.on_excluded(peer, greeting[0] == _RETIRED)
                return False
        if not any(proved) and not self.entitled(peer):
            return False
        self.on_greeted(peer)
        return True


def _proof(secret: Secret, sender: str, receiver: str) -> bytes:
    text = f"torpor admission 1 {sender} {receiver}".encode()
    return hmac.digest(secret.key, text, "sha256")[:PROOF_BYTES]
