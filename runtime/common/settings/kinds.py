"""The types of settings: how each is parsed, validated and formatted.

An error says what is wrong and what to write instead (R13). ``read`` raises :class:`InvalidValue`
with only that reason; the caller adds the key and the line."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple

from attrs import field, frozen

from protocol import limits
from runtime.common.settings.file import Location, Value
from runtime.common.settings.node_names import NAME
from torpor import units
from torpor.units import format_duration, format_size

_LABEL: Final = r"[A-Za-z0-9](?:[A-Za-z0-9-]{0,61}[A-Za-z0-9])?"
HOST: Final = re.compile(rf"(?=.{{1,253}}\Z){_LABEL}(?:\.{_LABEL})*")
_ADDRESS: Final = re.compile(r"(?:\[([0-9A-Fa-f:.]+)\]|([^:\[\]]+)):(\d{1,5})")
_PEER: Final = re.compile(r"[1-9A-HJ-NP-Za-km-z]{40,64}")
_S3: Final = re.compile(r"s3://[a-z0-9][a-z0-9.-]+(?:/[A-Za-z0-9._=-]+)*")
_ORIGIN: Final = re.compile(r"https?://[a-z0-9](?:[a-z0-9.-]*[a-z0-9])?(?::\d{1,5})?")


class InvalidValue(ValueError):
    """Raised if a setting's value is not allowed. ``location`` is that of the faulty item of a list
    or mapping, or None if the error concerns the whole value."""

    def __init__(self, reason: str, location: Location | None = None) -> None:
        super().__init__(reason)
        self.location = location


@frozen
class Kind[T]:
    """A type of setting. ``name`` describes it on the reference page, ``read`` validates and
    converts a parsed value, and ``write`` formats a value as YAML. ``collection`` is true for lists
    and mappings."""

    name: str
    read: Callable[[Value], T]
    write: Callable[[T], str]
    collection: bool = False


def setting[T](kind: Kind[T], default: T, text: str, *, scope: Literal["node", "cluster"]) -> T:
    """Declare a field of a section. ``text`` is its description on the reference page.

    Every rolling change gives the nodes different values for a while, so no setting may be unsafe
    then. With the scope ``node``, each node may keep its own value. With ``cluster``, the result
    of a request or the fate of a database would depend on the node that happens to handle it, so
    the status names a difference, with the values (:mod:`runtime.node.admin.shared_settings`)."""
    return field(default=default, metadata={"kind": kind, "text": text, "scope": scope})


class Address(NamedTuple):
    """An address to listen on. Port 0 means any free port."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def local(self) -> bool:
        """Whether this is a loopback address. The only host name that counts is ``localhost``,
        because other names may resolve differently later."""
        try:
            address = ipaddress.ip_address(self.host)
        except ValueError:
            return self.host.lower() == "localhost"
        mapped = address.ipv4_mapped if isinstance(address, ipaddress.IPv6Address) else None
        return (mapped or address).is_loopback


def quoted(value: Value) -> str:
    """Format a value for an error message."""
    if value.data is None:
        return "nothing"
    if not isinstance(value.data, str):
        return value.written
    return f'"{value.written[:80]}"'


def _whole_number(value: Value) -> int:
    # bool is a subclass of int, but `max_databases: true` is a mistake.
    if not isinstance(value.data, int) or isinstance(value.data, bool):
        raise InvalidValue(f"{quoted(value)} is not a whole number")
    return value.data


def integer(minimum: int, maximum: int) -> Kind[int]:
    def read(value: Value) -> int:
        if not minimum <= (number := _whole_number(value)) <= maximum:
            raise InvalidValue(f"{number} is not between {minimum} and {maximum}")
        return number

    return Kind(f"number, {minimum} to {maximum}", read, str)


def _read_replicas(value: Value) -> int:
    if _whole_number(value) not in limits.REPLICA_COUNTS:
        raise InvalidValue(f"{value.data} is not possible; {limits.WHY_REPLICA_COUNTS}")
    return _whole_number(value)


REPLICAS: Final = Kind(" or ".join(map(str, limits.REPLICA_COUNTS)), _read_replicas, str)


def duration(minimum: float, maximum: float, *, zero: str = "") -> Kind[float]:
    """Return the type of a setting that is a duration between ``minimum`` and ``maximum`` seconds.
    If ``zero`` is given, 0 is allowed too, and ``zero`` describes its meaning for the reference
    page."""

    def read(value: Value) -> float:
        advice = "write 60s, 500ms, 5m, 1h or 0" if zero else "write 60s, 500ms, 5m or 1h"
        if value.data in (0, "0") and not isinstance(value.data, bool):
            if zero or minimum == 0:
                return 0.0
            raise InvalidValue(f"0 is not possible here; the least is {format_duration(minimum)}")
        if isinstance(value.data, int | float) and not isinstance(value.data, bool):
            raise InvalidValue(f"{value.written} lacks its unit ({advice})")
        seconds = units.seconds(value.data) if isinstance(value.data, str) else None
        if seconds is None:
            raise InvalidValue(f"{quoted(value)} is not a duration ({advice})")
        if not minimum <= seconds <= maximum:
            raise InvalidValue(
                f'"{value.data}" is not between {format_duration(minimum)} and '
                f"{format_duration(maximum)}"
            )
        return seconds

    name = f"duration, {format_duration(minimum)} to {format_duration(maximum)}"
    return Kind(f"{name}; 0 = {zero}" if zero else name, read, format_duration)


def size(minimum: int, maximum: int) -> Kind[int]:
    """Return the type of a setting that is a size between ``minimum`` and ``maximum`` bytes."""

    def read(value: Value) -> int:
        number = units.size(value.data) if isinstance(value.data, str) else None
        if number is None:
            raise InvalidValue(f"{quoted(value)} is not a size (write 64KiB, 1MiB or 4096B)")
        if not minimum <= number <= maximum:
            raise InvalidValue(
                f'"{value.data}" is not between {format_size(minimum)} and {format_size(maximum)}'
            )
        return number

    return Kind(f"size, {format_size(minimum)} to {format_size(maximum)}", read, format_size)


def switch() -> Kind[bool]:
    """Return the type of a setting that is true or false."""

    def read(value: Value) -> bool:
        if not isinstance(value.data, bool):
            raise InvalidValue(f"{quoted(value)} is neither true nor false")
        return value.data

    return Kind("true or false", read, lambda on: "true" if on else "false")


def choice(*words: str) -> Kind[Any]:
    """Return the type of a setting that is one of a few words. Annotate the field with the
    ``Literal`` of those words."""

    def read(value: Value) -> str:
        if value.data not in words:
            raise InvalidValue(f"{quoted(value)} is not one of {', '.join(words)}")
        return str(value.data)

    return Kind(" or ".join(f"`{word}`" for word in words), read, str)


def text_of(value: Value, what: str) -> str:
    """Return the value as a string. Raises :class:`InvalidValue`, which says that the value is not
    ``what``, unless it is a printable string that is not empty."""
    if not isinstance(value.data, str) or not value.data or not value.data.isprintable():
        raise InvalidValue(f"{quoted(value)} is not {what}")
    return value.data


def _read_path(value: Value) -> Path:
    path = Path(text_of(value, "the name of a file or directory")).expanduser()
    try:
        bytes(path)
    except UnicodeEncodeError:
        raise InvalidValue("has a character that this locale lacks: set LC_ALL=C.UTF-8") from None
    return path


def _read_path_or_nothing(value: Value) -> Path | None:
    return None if value.data == "" else _read_path(value)


def _write_path(path: Path | None) -> str:
    if path is None:
        return '""'
    return str(path) if path.is_absolute() else f"./{path}"


PATH: Final = Kind("path", _read_path, _write_path)
PATH_OR_NOTHING: Final = Kind('path; "" = none', _read_path_or_nothing, _write_path)


def bucket_url(text: str) -> str:
    """Return the normal form of a bucket's URL: ``s3://bucket[/prefix]``, or an absolute path. A
    relative path is rejected with :class:`InvalidValue`, because it would depend on where a node is
    started."""
    url = text.removeprefix("file://").rstrip("/")
    if not (_S3.fullmatch(url) or url.startswith("/")) or ".." in url.split("/"):
        raise InvalidValue(
            f'"{text[:80]}" is not a bucket (write s3://bucket/prefix, or the absolute path of a '
            "directory)"
        )
    return url


BUCKET_OR_NOTHING: Final = Kind(
    's3://bucket/prefix or absolute path; "" = none',
    lambda value: "" if value.data == "" else bucket_url(text_of(value, "a bucket")),
    lambda url: url or '""',
)


def _read_address(value: Value) -> Address:
    match = _ADDRESS.fullmatch(text_of(value, "an address such as 127.0.0.1:8080"))
    if match is None or int(match[3]) > 65535:
        raise InvalidValue(
            f"{quoted(value)} is not an address (write 127.0.0.1:8080, 0.0.0.0:8080 or [::1]:8080)"
        )
    host = match[1] or match[2]
    if not _is_ip(host, 6 if match[1] else 4) and (
        match[1] or not HOST.fullmatch(host) or host.replace(".", "").isdigit()
    ):
        raise InvalidValue(
            f"{quoted(value)} names no host (write 127.0.0.1:8080, 0.0.0.0:8080 or [::1]:8080)"
        )
    return Address(host, int(match[3]))


ADDRESS: Final = Kind("host:port; port 0 = any free one", _read_address, str)
ADDRESS_OR_NOTHING: Final = Kind[Address | None](
    'host:port; "" = nowhere',
    lambda value: None if value.data == "" else _read_address(value),
    lambda address: '""' if address is None else str(address),
)


def _read_host_or_nothing(value: Value) -> str:
    if value.data == "":
        return ""
    text = text_of(value, "an address or a host name")
    if (
        not _is_ip(text, 4)
        and not _is_ip(text, 6)
        and (not HOST.fullmatch(text) or text.replace(".", "").isdigit())
    ):
        raise InvalidValue(
            f"{quoted(value)} is not an address or a host name (write 192.0.2.7 or db1.example.org)"
        )
    if text in ("0.0.0.0", "::"):  # noqa: S104 (compared with, not bound)
        raise InvalidValue(
            f"{quoted(value)} is not an address that others could use (write 192.0.2.7 or "
            "db1.example.org)"
        )
    return text


HOST_OR_NOTHING: Final = Kind(
    'address or host name; "" = automatic', _read_host_or_nothing, lambda host: host or '""'
)


def _read_tls_name(value: Value) -> str:
    text = text_of(value, "an address or a host name")
    if text.startswith("*.") and HOST.fullmatch(text[2:]):
        return text.lower()
    return _read_host_or_nothing(value).lower()


def _is_ip(text: str, version: int) -> bool:
    try:
        return ipaddress.ip_address(text).version == version
    except ValueError:
        return False


def _multiaddr(value: Value, *, peer: bool) -> str:
    example = "/ip4/192.0.2.7/tcp/4001/p2p/12D3KooW…" if peer else "/ip4/0.0.0.0/tcp/4001"
    text = text_of(value, f"a multiaddr such as {example}")
    parts = text.split("/")[1:]
    protocols = ("ip4", "ip6", "dns", "dns4", "dns6") if peer else ("ip4", "ip6")
    if (
        not text.startswith("/")
        or len(parts) != (6 if peer else 4)
        or parts[0] not in protocols
        or parts[2] != "tcp"
    ):
        raise InvalidValue(f"{quoted(value)} is not a multiaddr such as {example}")
    host_fits = (
        _is_ip(parts[1], int(parts[0][2]))
        if parts[0] in ("ip4", "ip6")
        else bool(HOST.fullmatch(parts[1]))
    )
    lowest_port = 1 if peer else 0  # Port 0 means any free port, so only a listener can use it.
    port_fits = parts[3].isascii() and parts[3].isdigit() and lowest_port <= int(parts[3]) <= 65535
    if not host_fits or not port_fits:
        raise InvalidValue(
            f"{quoted(value)}: {parts[3] if host_fits else parts[1]} is not "
            f"{'a port' if host_fits else 'a host'}"
        )
    if peer and (parts[4] != "p2p" or not _PEER.fullmatch(parts[5])):
        raise InvalidValue(f"{quoted(value)} lacks the peer id: it has to end in /p2p/12D3KooW…")
    return text


def list_of[T](read: Callable[[Value], T], what: str) -> Callable[[Value], tuple[T, ...]]:
    """Return a function that reads a YAML list without duplicates, and converts each item with
    ``read``. ``what`` names the items in error messages."""

    def read_all(value: Value) -> tuple[T, ...]:
        if not isinstance(value.data, tuple):
            raise InvalidValue(f"{quoted(value)} is not a list of {what}")
        items: list[T] = []
        for part in value.data:
            try:
                item = read(part)
            except InvalidValue as invalid:
                raise InvalidValue(str(invalid), invalid.location or part.location) from None
            if item in items:
                raise InvalidValue(f"{quoted(part)} appears twice", part.location)
            items.append(item)
        return tuple(items)

    return read_all


def _write_list(items: tuple[str, ...]) -> str:
    return "[" + ", ".join(f'"{item}"' for item in items) + "]"


def _read_listen_addresses(value: Value) -> tuple[str, ...]:
    items = list_of(lambda part: _multiaddr(part, peer=False), "multiaddrs")(value)
    if not items:
        raise InvalidValue("needs at least one address")
    return items


LISTEN_ADDRESSES: Final = Kind(
    "list of multiaddrs", _read_listen_addresses, _write_list, collection=True
)
PEER_ADDRESSES: Final = Kind(
    "list of multiaddrs with /p2p/",
    list_of(lambda part: _multiaddr(part, peer=True), "multiaddrs"),
    _write_list,
    collection=True,
)


TLS_NAMES: Final = Kind(
    "list of host names and addresses",
    list_of(_read_tls_name, "host names and addresses"),
    _write_list,
    collection=True,
)


def _read_origin(value: Value) -> str:
    text = text_of(value, "an origin such as https://app.example.org")
    if text != "*" and not _ORIGIN.fullmatch(text):
        # Browsers compare origins exactly, so a path or a trailing slash would never match.
        raise InvalidValue(
            f"{quoted(value)} is not an origin (write https://app.example.org, without a path)"
        )
    return text


ORIGINS: Final = Kind(
    "list of origins", list_of(_read_origin, "origins"), _write_list, collection=True
)


def _read_domain(value: Value) -> str:
    if value.data != "" and not HOST.fullmatch(text_of(value, "a domain such as db.example.org")):
        raise InvalidValue(f"{quoted(value)} is not a domain (write db.example.org)")
    return str(value.data).lower()


DOMAIN: Final = Kind('domain; "" = none', _read_domain, lambda name: name or '""')


def _read_name(value: Value) -> str:
    if value.data != "" and not NAME.fullmatch(text_of(value, "a name such as db1")):
        raise InvalidValue(
            f"{quoted(value)} is not a name (write up to 40 letters, digits, . _ and -)"
        )
    return str(value.data)


NODE_NAME: Final = Kind('name; "" = the host name', _read_name, lambda name: name or '""')
ZONE: Final = Kind('name; "" = none', _read_name, lambda name: name or '""')
