"""What settings say about each other, and about files that they name. The law kept here is R13:
what one configuration can show to be wrong is said before anything is touched, of the key that
somebody wrote.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final, cast

from runtime.settings import tls_pair
from runtime.settings.file import Place, SettingsError
from runtime.settings.tls_pair import PairUnfit

if TYPE_CHECKING:
    from runtime.settings.kinds import Address
    from runtime.settings.sections import GatewaySettings, Settings

OVERRIDES: Final = "--set"
"""The source that messages name for an override."""


def check_ports(settings: Settings, places: Mapping[str, Place], whole: Place) -> None:
    """Ranges the right way round, apart from each other, large enough, and free of the ports
    that the node itself uses: all the port conflicts that a configuration can show by itself
    (R13, R61)."""
    database = settings.database

    def fail(reason: str, *keys: str) -> None:
        # Of the keys that contradict each other, the last that somebody wrote: defaults do not
        # contradict each other.
        written = [key for key in keys if key in places]
        key = max(
            written,
            key=lambda key: (places[key].source == OVERRIDES, places[key].line),
            default=keys[0],
        )
        raise SettingsError(places.get(key, whole), key, reason)

    ranges: dict[str, range] = {}
    for kind in ("http", "raft"):
        keys = [f"database.port_range_{kind}_start", f"database.port_range_{kind}_end"]
        first = cast(int, getattr(database, f"port_range_{kind}_start"))
        last = cast(int, getattr(database, f"port_range_{kind}_end"))
        if last < first:
            fail(f"the range {first}-{last} ends before it starts", *keys)
        ranges[kind] = range(first, last + 1)
    http, raft = ranges["http"], ranges["raft"]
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
        for other, same in used[:n]:
            if port and port == same:
                fail(f"port {port} would have two uses: {other} and {key}", other, key)


def check_tls(
    gateway: GatewaySettings, places: Mapping[str, Place], whole: Place, *, files: bool
) -> None:
    """The pair that clients are shown. ``files``: it is looked at."""
    try:
        tls_pair.check(gateway.tls_certificate, gateway.tls_key, files=files)
    except PairUnfit as unfit:
        key = f"gateway.tls_{unfit.of}"
        raise SettingsError(places.get(key, whole), key, str(unfit)) from None


def check_clear_text(gateway: GatewaySettings, places: Mapping[str, Place], whole: Place) -> None:
    """Whoever reads the traffic of clients without TLS has their keys. So a listener is open to
    other machines only under a certificate, or behind a proxy that somebody has declared."""

    def fail(name: str, reason: str) -> None:
        key = f"gateway.{name}"
        raise SettingsError(places.get(key, whole), key, reason)

    if gateway.tls_certificate is not None:
        if gateway.tls_by_proxy:
            # It would open the port in clear text on the day when somebody removes the certificate.
            fail("tls_by_proxy", "has no use beside gateway.tls_certificate: remove one of them")
        return
    for name in ("listen", "rqlite_listen"):
        address: Address | None = getattr(gateway, name)
        if address is not None and not address.local and not gateway.tls_by_proxy:
            fail(
                name,
                f"other machines reach {address}, and keys would travel there in clear text: set "
                "gateway.tls_certificate and gateway.tls_key, or gateway.tls_by_proxy: true if a "
                "proxy in front does TLS",
            )
