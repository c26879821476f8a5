"""The node's identity: its own key, its peer id, and the cluster's secret.

A cluster's secret is created once, when an operator explicitly founds the cluster (P60). The
cluster's id follows from that secret, so no node can have the id of one cluster and the secret of
another. Only the user that runs the node can read the keys.

There are two files under ``<data_dir>/identity/`` (directory 0700, files 0600). Both have libp2p's
own forms, so that its tools read them: ``node.key`` is the ed25519 private key as libp2p's
protobuf, and ``cluster.secret`` is the pre-shared key of its private networks ("swarm key v1"),
followed by the secrets of rotations (:mod:`runtime.node.network.keyring`). The peer id is the
base58 text of the public key's identity multihash (``12D3KooW…``). It is computed here, since
importing libp2p takes 0.5-0.9 s that a start can save.
"""

from __future__ import annotations

import hashlib
import secrets
from pathlib import Path
from typing import Final

from attrs import field, frozen

from runtime.common.machine import lookup
from runtime.common.machine.directories import sync_directory, sync_file, write_atomic
from runtime.node.network.keyring import Keyring

DIRECTORY: Final = "identity"
KEY: Final = "node.key"
SECRET: Final = "cluster.secret"

_PRIVATE_HEAD: Final = bytes((0x08, 0x01, 0x12, 0x40))
"""The beginning of libp2p's ``PrivateKey`` message: type Ed25519, then 64 bytes, which are seed and
public key."""
_PEER_HEAD: Final = bytes((0x00, 0x24, 0x08, 0x01, 0x12, 0x20))
"""The beginning of an identity multihash of 36 bytes: libp2p's ``PublicKey`` message, type Ed25519,
then the 32 bytes of the key."""
_BASE58: Final = "123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz"


class IdentityUnusable(Exception):
    """The node's keys cannot be used. The text is one line: the cause and what to do."""


@frozen
class Identity:
    """The keys of a node. ``peer`` is its libp2p peer id, and ``key`` is the 32-byte seed of its
    ed25519 key."""

    peer: str
    key: bytes = field(repr=False)
    keyring: Keyring

    @property
    def secret(self) -> bytes:
        """The 32-byte secret with which the cluster was founded. Retired machines still have it, so
        never use it to authenticate a peer. Use ``keyring.current`` for that."""
        return self.keyring.founding


def peer_id(public: bytes) -> str:
    """The libp2p peer id of an ed25519 public key of 32 bytes (libp2p peer-ids specification)."""
    raw = _PEER_HEAD + public
    number = int.from_bytes(raw, "big")
    text = ""
    while number:
        number, digit = divmod(number, 58)
        text = _BASE58[digit] + text
    return "1" * (len(raw) - len(raw.lstrip(b"\0"))) + text


def cluster_id(secret: bytes) -> str:
    """The id of the cluster that has this secret, 32 hex digits. Heartbeats carry the id; the
    secret cannot be computed from it."""
    return hashlib.sha256(b"torpor cluster id 1\0" + secret).hexdigest()[:32]


def mint(data_dir: Path) -> None:
    """Create the node key and the secret of a new cluster, durably. Existing files are kept, so it
    can be repeated after a crash. Raises OSError."""
    _write_missing(data_dir, Keyring(secrets.token_bytes(32)))


def adopt(data_dir: Path, secret_file: Path | None) -> None:
    """Create the identity of a node that joins a cluster: generate its key, and copy the cluster's
    secret from ``secret_file``. If that is None, the secret must be in ``identity/cluster.secret``
    already. Raises OSError and :class:`IdentityUnusable`."""
    own_file = data_dir / DIRECTORY / SECRET
    if secret_file is None:
        if not lookup.exists(own_file):
            raise IdentityUnusable(
                f"no cluster secret: copy {DIRECTORY}/{SECRET} from the data directory "
                f"of a node of the cluster to {own_file} "
                "(mode 0600), or name a copy in security.cluster_secret_file"
            )
        _write_missing(data_dir, _read_keyring(own_file))
        return
    keyring = _read_keyring(secret_file)
    if lookup.exists(own_file) and _read_keyring(own_file).founding != keyring.founding:
        raise IdentityUnusable(
            f"{secret_file} and {own_file} are secrets of two clusters; "
            "remove the one of the cluster that this node should not join"
        )
    _write_missing(data_dir, keyring)
    if (newest := _read_keyring(own_file).merged(keyring.rotations)) != _read_keyring(own_file):
        store(data_dir, newest)


def store(data_dir: Path, keyring: Keyring) -> None:
    """Write ``keyring`` durably to ``identity/cluster.secret``, in place of the old file. Raises
    OSError."""
    write_atomic(data_dir / DIRECTORY / SECRET, keyring.text(), private=True)


def _write_missing(data_dir: Path, keyring: Keyring) -> None:
    # This import takes 40 ms, and is needed only here.
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    directory = data_dir / DIRECTORY
    directory.mkdir(mode=0o700, exist_ok=True)
    if not lookup.exists(directory / KEY):
        key = Ed25519PrivateKey.generate()
        text = _PRIVATE_HEAD + key.private_bytes_raw() + key.public_key().public_bytes_raw()
        write_atomic(directory / KEY, text, private=True)
    if not lookup.exists(directory / SECRET):
        store(data_dir, keyring)
    # Always sync, because the operator or an earlier start may have left unsynced files.
    sync_file(directory / SECRET)
    for folder in (directory, data_dir):
        sync_directory(folder)


def load(data_dir: Path) -> Identity:
    """Load the identity of this node. Raises :class:`IdentityUnusable` if it is missing, damaged,
    or readable by other users."""
    key = _read(data_dir / DIRECTORY / KEY)
    if len(key) != len(_PRIVATE_HEAD) + 64 or not key.startswith(_PRIVATE_HEAD):
        raise IdentityUnusable(
            f"{data_dir / DIRECTORY / KEY} is not a libp2p ed25519 key; restore it from a copy"
        )
    seed = key[4:36]
    public = key[36:]
    return Identity(peer_id(public), seed, _read_keyring(data_dir / DIRECTORY / SECRET))


def _read_keyring(path: Path) -> Keyring:
    try:
        return Keyring.parse(_read(path))
    except ValueError:
        raise IdentityUnusable(
            f"{path} is not a cluster secret (libp2p swarm key v1); copy it from another node"
        ) from None


def _read(path: Path) -> bytes:
    try:
        if path.stat().st_mode & 0o077:
            raise IdentityUnusable(f"{path} can be read by other users; run: chmod 600 {path}")
        return path.read_bytes()
    except OSError as error:
        raise IdentityUnusable(
            f"cannot read {path}: {error.strerror}; restore it from a copy of this node's data"
        ) from None
