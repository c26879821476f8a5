"""The password of rqlited's HTTP port, without which any local process could bypass the gateway and
its API keys. It is also the key with which connections to both ports are signed.

All members of a database need the same password, because followers forward it to the leader. It is
derived from the database's TLS identity, which all members have, so it needs no storage,
exchange or rotation of its own."""

from __future__ import annotations

import hashlib
import hmac
import json
from base64 import b64encode
from contextlib import suppress
from typing import Final

from runtime.common.machine import signed_tcp
from runtime.common.machine.directories import ReplicaFiles, write_atomic

USER: Final = "torpor"
_PURPOSE: Final = b"password of rqlited's HTTP port"


def password_of(files: ReplicaFiles) -> str:
    """Return the password of this database's rqlited processes, which is derived from its TLS
    identity. Raises OSError if that file cannot be read."""
    return hmac.digest(files.tls.read_bytes(), _PURPOSE, hashlib.sha256).hex()


def admit(files: ReplicaFiles) -> str:
    """Write rqlited's ``-auth`` file, and return the password. Raises OSError."""
    password = password_of(files)
    users = [{"username": USER, "password": password, "perms": ["all"]}]
    text = json.dumps(users).encode()
    with suppress(FileNotFoundError):
        # Keep a file that is already correct. Replacing it would make ext4 flush it at every wake.
        if files.users.read_bytes() == text and not files.users.stat().st_mode & 0o077:
            return password
    # The file needs no sync, because each start checks it, and writes it again if necessary.
    write_atomic(files.users, text, durable=False, private=True)
    return password


def authorization(password: str) -> str:
    """Return the value of the ``Authorization`` header."""
    return f"Basic {b64encode(f'{USER}:{password}'.encode()).decode()}"


def url(address: str, password: str, *, signed: bool) -> str:
    """Return rqlited's URL including the password. It must not be logged."""
    scheme = signed_tcp.SCHEME if signed else "http"
    return f"{scheme}://{USER}:{password}@{address}"
