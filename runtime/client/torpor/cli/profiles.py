"""Stores the profiles that ``torpor login`` saves, in a file that only its owner can read. A
profile has the gateways, the API key and the CA of one cluster."""

from __future__ import annotations

import ipaddress
import json
import os
import stat
import tempfile
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

from attrs import Factory, asdict, define, evolve, field, frozen
from attrs.validators import deep_iterable, deep_mapping, instance_of

from torpor import texts
from torpor.cli.errors import Unusable
from torpor.cli.files import make_directory, sync_name


@frozen
class Profile:
    """A saved login: the gateways of one cluster, and the API key, which is sent only to those
    gateways."""

    url: str = field(validator=instance_of(str))
    """The first URL that was given to ``torpor login``. A profile saved by release 0.3.0 has only
    this URL."""
    key: str = field(validator=instance_of(str), repr=False)
    ca: str = field(default="", validator=instance_of(str))
    """The CA certificates to trust, in PEM. If this is empty, the system's CAs are trusted."""
    more_urls: tuple[str, ...] = field(
        default=(), converter=tuple[str, ...], validator=deep_iterable(instance_of(str))
    )
    """The URLs after the first that were given to ``torpor login``."""
    reported: dict[str, str] = field(
        factory=dict[str, str],
        validator=deep_mapping(instance_of(str), instance_of(str), instance_of(dict)),
    )
    """The gateway URLs that the cluster has reported in its status, by the peer id of their
    node."""

    @property
    def urls(self) -> tuple[str, ...]:
        """The URLs of all gateways of this profile, in the order in which they are tried."""
        return tuple(dict.fromkeys((self.url, *self.more_urls, *self.reported.values())))

    def with_report(self, gateways: dict[str, str | None]) -> Profile:
        """Return a copy of this profile with the gateway URLs that a cluster's status has reported.
        ``gateways`` has them by peer id, with None for a node that has not responded. Such a node
        keeps its address, and one that is no longer listed loses it.

        Behind a tunnel or a proxy, a node's address may lead from here to another cluster, which
        must not get the key. So an address is taken only if the pinned CA will verify it, or if the
        login has itself used one of the nodes' addresses.
        """
        urls = {
            peer: self.reported.get(peer, "") if url is None else url
            for peer, url in gateways.items()
        }
        scheme = urlsplit(self.url).scheme
        verified = scheme == "https" and bool(self.ca)
        direct = self.url in urls.values()

        def usable(url: str) -> bool:
            if urlsplit(url).scheme != scheme:
                return False
            if verified or url in self.reported.values():
                return True
            return direct and is_loopback(url) == is_loopback(self.url)

        reported = {peer: url for peer, url in urls.items() if usable(url)}
        return evolve(self, reported=reported)


@define
class Profiles:
    """All saved profiles by name, and the name of the current one, which is empty if there is
    none."""

    current: str = field(default="", validator=instance_of(str))
    profiles: dict[str, Profile] = Factory(dict[str, Profile])

    def named(self, name: str) -> Profile:
        """Return the profile with this name. Raises :class:`Unusable` if there is none."""
        if name not in self.profiles:
            raise Unusable(f"there is no profile {name}: see torpor profile")
        return self.profiles[name]

    def with_gateway(self, url: str, *, reported: bool) -> Profile | None:
        """Return a profile for which this URL was given to ``torpor login``, preferably the current
        profile. Failing that, and if ``reported`` is true, return one whose cluster has reported
        the URL. Otherwise return None."""
        names = sorted(self.profiles, key=lambda name: name != self.current)
        ordered = [self.profiles[name] for name in names]
        matching = [profile for profile in ordered if url in (profile.url, *profile.more_urls)]
        if reported:
            matching += [profile for profile in ordered if url in profile.urls]
        return matching[0] if matching else None


def is_loopback(url: str) -> bool:
    """Return whether a URL leads to this machine without using a network."""
    host = urlsplit(url).hostname or ""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def path() -> Path:
    home = os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config"
    return Path(home) / "torpor" / "profiles.json"


def load() -> Profiles:
    """Read the saved profiles, of which there are none if the file is missing. Raises
    :class:`Unusable` if it is damaged, or if other users have access to it."""
    if not path().exists():
        return Profiles()
    try:
        saved = json.loads(read_private(path()))
        by_name = {name: Profile(**members) for name, members in saved.get("profiles", {}).items()}
        return Profiles(saved.get("current", ""), by_name)
    except ValueError, TypeError, AttributeError:
        raise Unusable(f"{path()} is damaged: delete it, and log in again") from None


def update_gateways(name: str, gateways: dict[str, str | None]) -> None:
    """Save the gateway URLs that a cluster's status has reported in the profile ``name``. A failure
    is ignored, because ``torpor status`` must also work where the profiles file is read-only."""
    with suppress(Unusable):
        saved = load()
        updated = saved.named(name).with_report(gateways)
        if updated != saved.named(name):
            saved.profiles[name] = updated
            save(saved)


def save(profiles: Profiles) -> None:
    """Replace the profiles file atomically. The new file has mode 0600 from its creation. Raises
    :class:`Unusable`."""
    try:
        make_directory(path().parent, 0o700)
        with tempfile.NamedTemporaryFile("w", dir=path().parent, delete=False) as file:
            json.dump(asdict(profiles), file, indent=2)
            file.flush()
            os.fsync(file.fileno())
        Path(file.name).replace(path())
        sync_name(path())
    except OSError as error:
        raise Unusable(f"{path()}: {error.strerror}") from None


def read_private(file: Path) -> str:
    """Return the stripped text of a file that holds a secret. Raises :class:`Unusable` if it cannot
    be read, or if other users have access to it."""
    try:
        if os.name == "posix" and file.stat().st_mode & (stat.S_IRWXG | stat.S_IRWXO):
            raise Unusable(f"{file} may be read by others: chmod 600 {file}")
        return texts.decode(file.read_bytes()).strip()
    except texts.NotText as error:
        raise Unusable(f"{file}: {error}") from None
    except OSError as error:
        raise Unusable(f"{file}: {error.strerror}") from None
