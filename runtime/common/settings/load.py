"""Loads and validates a configuration as a whole, before the node changes anything (R10–R13).

Missing keys get their defaults. Unknown or removed keys (R81), invalid values and conflicts
between settings raise one :class:`SettingsError` that names the file, the line and the key."""

from __future__ import annotations

import difflib
import os
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, cast

import attrs

from runtime.common.settings import tls_pair
from runtime.common.settings.file import Location, SettingsError, Value, read_file, read_text
from runtime.common.settings.kinds import Address, InvalidValue, Kind
from runtime.common.settings.removed import REMOVED, notice
from runtime.common.settings.sections import GatewaySettings, Settings
from runtime.common.settings.security import ApiKey, JwtIssuer
from runtime.common.settings.tls_pair import InvalidPair

__all__ = [
    "SAVED",
    "Address",
    "ApiKey",
    "JwtIssuer",
    "Settings",
    "SettingsError",
    "fields_of",
    "ignored",
    "load",
    "of_cluster",
    "sections",
]

SAVED: Final = "settings.yaml"
"""The file in the data directory that holds the settings which ``torpor init`` or ``torpor join``
has saved."""


def fields_of(section: Any) -> Iterator[tuple[str, Kind[Any], Any, str]]:
    """List the name, kind, default and description of each setting of a section. The section may be
    a class or an instance."""
    for attribute in attrs.fields(section if isinstance(section, type) else type(section)):
        yield (
            attribute.name,
            attribute.metadata["kind"],
            attribute.default,
            attribute.metadata["text"],
        )


def of_cluster() -> set[str]:
    """Return the keys of the settings whose scope is ``cluster``, such as ``history.url``."""
    return {
        f"{section}.{attribute.name}"
        for section, defaults in sections().items()
        for attribute in attrs.fields(defaults.__class__)
        if attribute.metadata["scope"] == "cluster"
    }


def load(
    path: Path | None, overrides: Sequence[str] = (), *, files: bool = False, saved: bool = False
) -> Settings:
    """Return validated settings.

    Args:
        path: A YAML file, or None for the defaults.
        overrides: Strings ``section.key=value``, applied after the file.
        files: Also read and validate the TLS certificate and key.
        saved: Take the settings that neither ``path`` nor ``overrides`` has from the file
            :data:`SAVED` in the data directory, if that exists. Removed settings in that file are
            skipped; :func:`ignored` lists them.

    Raises:
        SettingsError: For the first problem found.
    """
    explicit = {} if path is None else _validated(_parsed_file(path))
    for text in overrides:
        dotted, equals, written = text.partition("=")
        section, dot, key = dotted.strip().partition(".")
        if not equals or not dot:
            raise SettingsError(Location(OVERRIDES), "", f'"{text}" is not section.key=value')
        collection = _kind(section, key, Location(OVERRIDES)).collection
        value = read_text(written, OVERRIDES, collection=collection)
        explicit[f"{section}.{key}"] = (value.location, _read(section, key, value))
    _, data_dir = explicit.get("node.data_dir", (None, Settings().node.data_dir))
    if saved:
        current = {key: value for key, value in _saved(data_dir).items() if key not in REMOVED}
        explicit = _validated(current) | explicit
    settings = Settings(
        **{
            section.name: type(section.default)(
                **{
                    name: explicit[f"{section.name}.{name}"][1]
                    for name, *_ in fields_of(section.default)
                    if f"{section.name}.{name}" in explicit
                }
            )
            for section in attrs.fields(Settings)
        }
    )
    locations = {key: location for key, (location, _) in explicit.items()}
    whole = Location(str(path or OVERRIDES))
    check_ports(settings, locations, whole)
    check_tls(settings.gateway, locations, whole, files=files)
    if settings.history.url and settings.history.secret_file is None:
        raise SettingsError(
            locations["history.url"],
            "history.url",
            "needs history.secret_file; create one with: (umask 077; openssl rand -hex 32 > FILE)",
        )
    return settings


def ignored(data_dir: Path) -> list[str]:
    """Return a notice, with the file and the line, for each setting in the data directory's
    ``settings.yaml`` that no longer exists, and is therefore ignored."""
    return [
        f"{value.location}: {notice(key)}"
        for key, value in _saved(data_dir).items()
        if key in REMOVED
    ]


def _saved(data_dir: Path) -> dict[str, Value]:
    exists = os.path.exists(data_dir / SAVED)  # noqa: PTH110 (False without permission)
    return _parsed_file(data_dir / SAVED) if exists else {}


def _parsed_file(path: Path) -> dict[str, Value]:
    """Return the unvalidated value of each setting in a YAML file, by its key ``section.name``."""
    return {
        f"{section}.{key}": entry
        for section, value in read_file(path).items()
        for key, entry in _entries(section, value)
    }


def _validated(written: Mapping[str, Value]) -> dict[str, tuple[Location, Any]]:
    """Validate parsed settings. Return the location and the converted value of each, by its key
    ``section.name``."""
    validated: dict[str, tuple[Location, Any]] = {}
    for dotted, value in written.items():
        section, _, key = dotted.partition(".")
        validated[dotted] = (value.location, _read(section, key, value))
    return validated


def sections() -> dict[str, Any]:
    """Return the defaults of each section, by the section's name."""
    return {section.name: section.default for section in attrs.fields(Settings)}


def _entries(section: str, value: Value) -> Iterator[tuple[str, Value]]:
    _kinds(section, value.location)
    if value.data is None:  # Every key of the section is commented out.
        return
    if not isinstance(value.data, Mapping):
        raise SettingsError(value.location, section, "is a section: indent its keys below it")
    yield from value.data.items()


def _kinds(section: str, location: Location) -> dict[str, Kind[Any]]:
    known = sections()
    if section not in known:
        elsewhere = [
            f"{name}.{section}" for name, default in known.items() if hasattr(default, section)
        ]
        raise _unknown_key_error(location, section, known, elsewhere)
    return {name: kind for name, kind, *_ in fields_of(known[section])}


def _kind(section: str, key: str, location: Location) -> Kind[Any]:
    dotted = f"{section}.{key}"
    if dotted in REMOVED:
        reason = f"is no longer a setting, so remove it; {REMOVED[dotted]}"
        raise SettingsError(location, dotted, reason)
    kinds = _kinds(section, location)
    if key not in kinds:
        elsewhere = [
            f"{name}.{key}" for name, default in sections().items() if hasattr(default, key)
        ]
        raise _unknown_key_error(
            location, dotted, [f"{section}.{name}" for name in kinds], elsewhere
        )
    return kinds[key]


def _unknown_key_error(
    location: Location, key: str, known: Sequence[str] | Mapping[str, Any], elsewhere: list[str]
) -> SettingsError:
    # The section is known to be right, so only the last part of the key is compared.
    head, dot, last = key.rpartition(".")
    close = difflib.get_close_matches(last, [name.rpartition(".")[2] for name in known], n=1)
    likely = elsewhere or [head + dot + name for name in close]
    advice = f"did you mean {likely[0]}?" if likely else f"there are {', '.join(known)}"
    return SettingsError(location, key, f"is not known; {advice}")


def _read(section: str, key: str, value: Value) -> Any:
    kind = _kind(section, key, value.location)
    if value.data is None:
        raise SettingsError(
            value.location,
            f"{section}.{key}",
            "has no value; write one, or remove the line for the default",
        )
    try:
        return kind.read(value)
    except InvalidValue as invalid:
        raise SettingsError(
            invalid.location or value.location, f"{section}.{key}", str(invalid)
        ) from None


OVERRIDES: Final = "--set"
"""What error messages show in place of a file name, for a setting that was given on the command
line."""


def check_ports(settings: Settings, locations: Mapping[str, Location], whole: Location) -> None:
    """Raise :class:`SettingsError` if rqlited's port ranges are reversed, overlap, are too small,
    or contain one of the node's own ports, or if two of the node's own ports are equal (R13,
    R61)."""
    database = settings.database

    def fail(reason: str, *keys: str) -> None:
        # Report the conflicting key that was written last. Defaults never conflict.
        written = [key for key in keys if key in locations]
        key = max(
            written,
            key=lambda key: (locations[key].source == OVERRIDES, locations[key].line),
            default=keys[0],
        )
        raise SettingsError(locations.get(key, whole), key, reason)

    ranges: dict[str, range] = {}
    for kind in ("http", "raft"):
        keys = [f"database.port_range_{kind}_start", f"database.port_range_{kind}_end"]
        first = cast(int, getattr(database, f"port_range_{kind}_start"))
        last = cast(int, getattr(database, f"port_range_{kind}_end"))
        if last < first:
            fail(f"the range {first}-{last} ends before it starts", *keys)
        ranges[kind] = range(first, last + 1)
    http = ranges["http"]
    raft = ranges["raft"]
    all_keys = [f"database.port_range_{kind}_{end}" for kind in ranges for end in ("start", "end")]
    if http.start < raft.stop and raft.start < http.stop:
        fail(
            f"the HTTP ports {http.start}-{http[-1]} and the Raft ports "
            f"{raft.start}-{raft[-1]} overlap",
            *all_keys,
        )
    for kind, ports in ranges.items():
        if len(ports) < database.max_databases:
            fail(
                f"the range {ports.start}-{ports[-1]} has {len(ports)} ports, too few "
                f"for max_databases {database.max_databases}",
                f"database.port_range_{kind}_start",
                f"database.port_range_{kind}_end",
                "database.max_databases",
            )
    used = [(key, address.port) for key, address in settings.listeners().items()]
    used += [
        ("node.listen_addresses", int(address.rsplit("/", 1)[1]))
        for address in settings.node.listen_addresses
    ]
    used.append(("node.raft_port", settings.node.raft_port))
    for key, port in used:
        for kind, ports in ranges.items():
            if port in ports:
                fail(
                    f"port {port} lies in the databases' range {ports.start}-{ports[-1]}",
                    key,
                    f"database.port_range_{kind}_start",
                    f"database.port_range_{kind}_end",
                )
    for n, (key, port) in enumerate(used):
        for other, other_port in used[:n]:
            if port and port == other_port:
                fail(f"port {port} would have two uses: {other} and {key}", other, key)


def check_tls(
    gateway: GatewaySettings, locations: Mapping[str, Location], whole: Location, *, files: bool
) -> None:
    """Check that the gateway's TLS settings fit together. If ``files`` is true, also read and
    validate the certificate and the key. Raises :class:`SettingsError`."""
    try:
        tls_pair.check(gateway.tls_certificate, gateway.tls_key, files=files)
    except InvalidPair as invalid:
        key = f"gateway.tls_{invalid.of}"
        raise SettingsError(locations.get(key, whole), key, str(invalid)) from None
    if gateway.tls_by_proxy and gateway.tls_certificate is not None:
        # This combination would open the port in clear text on the day when somebody removes the
        # certificate.
        raise SettingsError(
            locations["gateway.tls_by_proxy"],
            "gateway.tls_by_proxy",
            "has no use beside gateway.tls_certificate: remove one of them",
        )
