"""The clusters that ``torpor login`` has saved, in a file that only its owner can read."""

from __future__ import annotations

import json
import os
import stat
import tempfile
from pathlib import Path

import click
import msgspec


class Profile(msgspec.Struct, frozen=True):
    """A gateway, and the key that is sent to it and to no other."""

    url: str
    key: str
    ca: str = ""
    """PEM of the certificates to trust; empty for the system's."""


class Profiles(msgspec.Struct):
    current: str = ""
    profiles: dict[str, Profile] = {}


class Unusable(click.ClickException):
    exit_code = 2


def path() -> Path:
    home = os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config"
    return Path(home) / "torpor" / "profiles.json"


def load() -> Profiles:
    """Read the saved profiles, of which there are none if the file is missing. Raises
    :class:`Unusable` if it is damaged, or if other users have access to it."""
    if not path().exists():
        return Profiles()
    try:
        return msgspec.json.decode(read_private(path()), type=Profiles)
    except msgspec.MsgspecError as error:
        raise Unusable(f"{path()} is damaged ({error}): delete it, and log in again") from None


def at(url: str, key: str | None) -> Profile:
    """Return a profile for a gateway that the user has named by its URL. A saved profile with that
    URL supplies the CA, and the key if none is given."""
    url, saved = url.rstrip("/"), load()
    same = [name for name, profile in saved.profiles.items() if profile.url == url]
    if not same:
        return Profile(url, key or "")
    found = saved.profiles[saved.current if saved.current in same else same[0]]
    return Profile(url, key or found.key, found.ca)


def save(profiles: Profiles) -> None:
    """Replace the file atomically. It has mode 0600 from its creation. Raises :class:`Unusable`."""
    try:
        path().parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with tempfile.NamedTemporaryFile("w", dir=path().parent, delete=False) as file:
            json.dump(msgspec.to_builtins(profiles), file, indent=2)
            file.flush()
            os.fsync(file.fileno())
        Path(file.name).replace(path())
    except OSError as error:
        raise Unusable(f"{path()}: {error.strerror}") from None


def read_private(file: Path) -> str:
    """The text of a file with a secret. Raises :class:`Unusable` if others have access to it."""
    try:
        if file.stat().st_mode & (stat.S_IRWXG | stat.S_IRWXO):
            raise Unusable(f"{file} may be read by others: chmod 600 {file}")
        return file.read_text("utf-8", "replace").strip()
    except OSError as error:
        raise Unusable(f"{file}: {error.strerror}") from None
