"""Encrypts objects with the history secret, a block at a time.

This is the STREAM construction (Hoang, Reyhanitabar, Rogaway and Vizár, 2015) with AES-256-GCM, as
in Tink and age. An object is ``magic, key id, salt``, and then blocks of 1 MiB, each with its tag.
The key is derived from the secret, the salt and the object's name. A nonce has the block's number,
and whether it is the last. So an object that was changed, cut short or renamed is rejected.
"""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from attrs import field, frozen
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from runtime.node.history.errors import HistoryError
from torpor import texts

BLOCK: Final = 1 << 20
KEY_BYTES: Final = 32
_MAGIC: Final = b"torpor\x00\x02"
_MAGIC_OF_0_2_0: Final = b"torpor\x00\x01"
"""The first bytes of an object from Torpor 0.2.0. That release replicated rows instead of pages, so
its histories cannot be replayed."""
_ID: Final = 8
_SALT: Final = 32
_TAG: Final = 16
HEAD: Final = len(_MAGIC) + _ID + _SALT


class BucketError(HistoryError):
    """An operation on the bucket has failed. The message is one line that gives the cause, and what
    to do."""


class Damaged(BucketError):
    """An object in the bucket is corrupt: it fails authentication, or cannot be decoded."""


class WrongSecret(BucketError):
    """The secret cannot be read, or it is not the one that encrypted an object."""


class WrongRelease(WrongSecret):
    """An object is in the format of a release that this one cannot read. It is handled like a wrong
    secret, and not as damage: if all catalogs of a backup are like this, the node neither reads nor
    writes that backup."""


@frozen
class Secret:
    """The history secret, which encrypts the backup. Unlike the cluster's secret, it does not let a
    node join. ``key`` encrypts and decrypts, and the keys in ``others`` only decrypt, during a
    rotation. Each key has 32 bytes."""

    key: bytes = field(repr=False)
    others: tuple[bytes, ...] = field(default=(), repr=False)

    @classmethod
    def read(cls, path: Path) -> Secret:
        """Read a file of mode 0600 that has a line of 64 hex digits for each key. Raises
        :class:`WrongSecret`."""
        try:
            content = path.read_bytes()
            if path.stat().st_mode & 0o077:
                raise WrongSecret(f"{path} can be read by other users; run: chmod 600 {path}")
            joined = bytes.fromhex(texts.decode(content))
        except OSError as error:
            raise WrongSecret(f"cannot read the history secret {path}: {error.strerror}") from None
        except ValueError:
            joined = b""
        if not joined or len(joined) % KEY_BYTES:
            raise WrongSecret(
                f"{path} is not a history secret, which has 64 hex digits on each line "
                "(openssl rand -hex 32)"
            )
        return cls.split(joined)

    @classmethod
    def split(cls, joined: bytes) -> Secret:
        """Build a secret from concatenated keys of 32 bytes, of which the first one encrypts. This
        is the inverse of :attr:`joined`."""
        keys = [joined[at : at + KEY_BYTES] for at in range(0, len(joined), KEY_BYTES)]
        return cls(keys[0], tuple(keys[1:]))

    @property
    def keys(self) -> tuple[bytes, ...]:
        return self.key, *self.others

    @property
    def joined(self) -> bytes:
        return b"".join(self.keys)

    @property
    def id(self) -> bytes:
        """An id of ``key``, which distinguishes a wrong secret from a damaged object. It reveals
        nothing of the key."""
        return hmac.digest(self.key, b"torpor history key id 1", "sha256")[:_ID]

    def encrypt(self, name: str, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Encrypt the concatenation of ``chunks``, which may have any sizes, and yield the bytes to
        store. The result can be decrypted only under the same object ``name``."""
        salt = secrets.token_bytes(_SALT)
        cipher = self._cipher(name, salt)
        yield _MAGIC + self.id + salt
        for nonce, block in _blocks(iter(chunks), BLOCK, b""):
            yield cipher.encrypt(nonce, block, None)

    def decrypt(self, name: str, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Decrypt the stored bytes ``chunks`` of the object ``name``, and yield its contents in
        blocks. They are complete only if the iterator ends without an error. Raises
        :class:`Damaged` and :class:`WrongSecret`."""
        rest = iter(chunks)
        head = b""
        while len(head) < HEAD and (chunk := next(rest, None)) is not None:
            head += chunk
        if head.startswith(_MAGIC_OF_0_2_0):
            raise WrongRelease(
                "the backup has the formats of Torpor 0.2.0; restore it with `torpor init --from` "
                "of 0.2.0, save each database with `torpor export`, and load the files into a new "
                "cluster with `torpor import`"
            )
        if len(head) < HEAD or not head.startswith(_MAGIC):
            raise Damaged(f"the object {name} is damaged")
        # Try to decrypt even if the key id differs. The tag decides, so that a damaged key id is
        # not taken for another secret.
        key_id = head[len(_MAGIC) : len(_MAGIC) + _ID]
        secret = next((single for single in map(Secret, self.keys) if single.id == key_id), self)
        cipher = secret._cipher(name, head[HEAD - _SALT : HEAD])
        for nonce, block in _blocks(rest, BLOCK + _TAG, head[HEAD:]):
            try:
                yield cipher.decrypt(nonce, block, None)
            except InvalidTag:
                if secret.id == key_id:
                    raise Damaged(f"the object {name} is damaged") from None
                raise WrongSecret(
                    f"the object {name} was encrypted with another history secret; "
                    "use the file that this cluster had in history.secret_file"
                ) from None

    def _cipher(self, name: str, salt: bytes) -> AESGCM:
        info = b"torpor history object 1\0" + name.encode()
        return AESGCM(HKDF(SHA256(), 32, salt, info).derive(self.key))


def _blocks(chunks: Iterator[bytes], size: int, first: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Cut ``first`` followed by ``chunks`` into blocks of ``size`` bytes, and yield each as
    ``(nonce, block)``. The last block is always shorter, and may be empty."""
    buffer = bytearray(first)
    number = 0
    while True:
        while len(buffer) < size and (chunk := next(chunks, None)) is not None:
            buffer += chunk
        last = len(buffer) < size
        yield number.to_bytes(11, "big") + bytes([last]), bytes(buffer[:size])
        if last:
            return
        del buffer[:size]
        number += 1
