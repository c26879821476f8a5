"""The password that an rqlited asks for on its HTTP port.

Without it, every user and every process of the machine could read and write all databases, past
all keys and doors (F126).

All members of a database have the same password. A follower passes a request on to its leader
together with the password, and the leader checks it against its own. A member that joins shows it
too. So the password is computed from the database's TLS identity, which exactly its members have:
it needs no storage, no exchange and no renewal of its own."""

from __future__ import annotations

import hashlib
import hmac
import json
from base64 import b64encode
from contextlib import suppress
from typing import Final

from runtime.machine.directories import ReplicaFiles, write_atomic

USER: Final = "torpor"
_PURPOSE: Final = b"password of rqlited's HTTP port"


def password_of(files: ReplicaFiles) -> str:
    """The password of this database. Raises OSError if its TLS identity cannot be read."""
    return hmac.digest(files.tls.read_bytes(), _PURPOSE, hashlib.sha256).hex()


def admit(files: ReplicaFiles) -> str:
    """Write the file from which the next rqlited here learns whom it serves: nobody but the owner
    of the password. Returns the password. Raises OSError."""
    password = password_of(files)
    users = [{"username": USER, "password": password, "perms": ["all"]}]
    text = json.dumps(users).encode()
    with suppress(FileNotFoundError):
        # Replacing a file makes ext4 flush it, at every wake.
        if files.users.read_bytes() == text and not files.users.stat().st_mode & 0o077:
            return password
    write_atomic(files.users, text, private=True)
    return password


def authorization(password: str) -> str:
    """The value of the header that shows this password."""
    return f"Basic {b64encode(f'{USER}:{password}'.encode()).decode()}"


def url(address: str, password: str) -> str:
    """Where an rqlited is, with the password that it asks for. Such a URL must not be logged."""
    return f"http://{USER}:{password}@{address}"
