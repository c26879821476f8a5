"""``torpor login``, ``logout`` and ``profiles``: clusters that are managed from this machine."""

from __future__ import annotations

import ipaddress
import sys
from pathlib import Path
from typing import TextIO
from urllib.parse import urlsplit

import click

from runtime.cli import profiles, remote
from runtime.cli.admin import Admin, json_too, new_table, pass_admin
from runtime.cli.profiles import Profile, Unusable
from runtime.trust import pins


@click.command()
@click.argument("url")
@click.option("--name", help="What the profile is called. Default: the host of URL.")
@click.option(
    "--key-file",
    type=click.Path(path_type=Path),
    help="A file with the key, which only you may read. Default: a prompt, or standard input.",
)
@click.option("--ca", type=click.File(errors="replace"), help="The certificate of a private CA.")
@click.option(
    "--ca-hash",
    metavar="sha256:…",
    help="Trust the cluster's own CA, which has this hash; see `torpor ca --hash`.",
)
@click.option("--allow-http", is_flag=True, help="Send the key to another machine unencrypted.")
@json_too
@pass_admin
def login(
    admin: Admin,
    url: str,
    *,
    name: str | None,
    key_file: Path | None,
    ca: TextIO | None,
    ca_hash: str | None,
    allow_http: bool,
) -> None:
    """Check a key at the gateway URL, and save both as the current profile. Later commands go
    there, unless a node runs on this machine.

    A CA that this machine does not trust is pinned in the profile. Without --ca or --ca-hash, its
    hash is shown for you to confirm."""
    host = _host(url, allow_http=allow_http)
    if ca and ca_hash is not None:
        raise click.UsageError("give either --ca or --ca-hash")
    authority = ca.read() if ca else _pinned(url, host, ca_hash)
    if key_file is not None:
        key = profiles.read_private(key_file)
    else:
        key = click.prompt("Key", hide_input=True) if sys.stdin.isatty() else sys.stdin.readline()
    if not key.strip():
        raise Unusable("no key: type it, give it on standard input, or use --key-file")
    profile = Profile(url.rstrip("/"), key.strip(), authority)
    who = remote.request(profile, "whoami", {})
    saved = profiles.load()
    saved.current = name or host
    saved.profiles[saved.current] = profile
    profiles.save(saved)
    role = f"{who['scope']} of {who['app']}" if who["app"] else "operator"
    admin.show(
        who | {"profile": saved.current, "url": profile.url},
        f"logged in to {profile.url} as {role}, with key {who['key']}; the profile {saved.current} "
        f"is in {profiles.path()}",
    )
    if admin.remote != profile:
        first = "a node of this machine, or a TORPOR_ variable, takes precedence over this login"
        click.echo(f"{first}: use torpor --profile {saved.current}", err=True)


def _pinned(url: str, host: str, wanted: str | None) -> str:
    """Return the PEM of the CA to trust for this gateway, or an empty string for the system's CAs.
    This runs before any key is sent."""
    parts, saved = urlsplit(url), profiles.at(url, None).ca
    if parts.scheme != "https":
        if wanted is not None:
            raise click.UsageError("--ca-hash needs an https URL")
        return ""
    port = parts.port or 443
    try:
        if wanted is None and not pins.rejection(host, port, saved):
            return saved
        authority = pins.presented(host, port)
        reason = pins.rejection(host, port, authority)
    except OSError:
        if wanted is None:
            # Go on: the request that follows either reports the problem, or gets through a proxy.
            return saved
        raise Unusable(f"{url} is not reachable, or does not speak TLS") from None
    shown = f"sha256:{pins.hash_of(authority)}"
    if wanted is not None and shown != f"sha256:{wanted.removeprefix('sha256:').lower()}":
        raise Unusable(
            f"{url} is not the cluster that you named: its CA has the hash {shown}. No key was sent"
        )
    if reason:
        advice = "use --ca FILE if the CA is your own"
        if "mismatch" in reason:
            advice = f"add {host} to gateway.tls_names of that node, or use another address"
        raise Unusable(f"the certificate of {url} is not accepted ({reason}); {advice}")
    if wanted is None:
        unknown = (
            f"{url} has {'ANOTHER CA than at the last login' if saved else 'a private CA'}, with "
            f"the hash {shown}. Compare that with `torpor ca --hash` on a node"
        )
        if saved or not sys.stdin.isatty():
            raise Unusable(f"{unknown}, and give it as --ca-hash")
        click.confirm(f"{unknown}. Is it the same?", abort=True)
    return authority


@click.command("ca")
@click.option(
    "--hash",
    "only_hash",
    is_flag=True,
    help="Print only the CA's hash, for torpor login --ca-hash.",
)
@pass_admin
def ca_(admin: Admin, *, only_hash: bool) -> None:
    """Print the certificate of the cluster's CA in PEM, for clients to trust: on a node its own,
    elsewhere the one that torpor login has pinned."""
    authority = admin.remote.ca if admin.remote else admin.request("status")["ca"]
    if not authority:
        raise Unusable(
            f"no CA is pinned for {admin.remote.url}; if it has a private one, use torpor login"
            if admin.remote
            else "this gateway has no certificate from the cluster's CA"
        )
    click.echo(f"sha256:{pins.hash_of(authority)}" if only_hash else authority.strip())


def _host(url: str, *, allow_http: bool) -> str:
    try:
        parts = urlsplit(url)
        host = parts.hostname if parts.port != 0 else None
    except ValueError:
        parts = host = None
    if parts is None or not host or parts.scheme not in ("http", "https") or "@" in parts.netloc:
        raise click.UsageError("URL must be the address of a gateway: https://host:port")
    if parts.scheme == "http" and not allow_http and not _is_loopback(host):
        raise Unusable(f"the key would travel to {host} unencrypted: use https, or --allow-http")
    return host


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


@click.command()
@click.argument("name", required=False)
@pass_admin
def logout(admin: Admin, name: str | None) -> None:
    """Delete a profile; without NAME, the current one. Its key stays valid until it is revoked."""
    saved = profiles.load()
    name = name or admin.profile or saved.current
    if saved.profiles.pop(name, None) is None:
        raise Unusable(f"there is no {f'profile {name}' if name else 'current profile'}")
    if saved.current == name:
        # Do not select another profile, or the next command would reach another cluster unnoticed.
        saved.current = ""
    profiles.save(saved)
    click.echo(f"the profile {name} is deleted")


@click.command("profiles")
@click.option("--use", metavar="NAME", help="Make this one the current profile.")
@json_too
@pass_admin
def list_profiles(admin: Admin, use: str | None) -> None:
    """List the saved profiles, without their keys."""
    saved = profiles.load()
    if use is not None:
        if use not in saved.profiles:
            raise Unusable(f"there is no profile {use}: see torpor profiles")
        saved.current = use
        profiles.save(saved)
    table, rows = new_table("profile", "url", "current"), list[dict[str, object]]()
    for name, profile in sorted(saved.profiles.items()):
        rows.append({"name": name, "url": profile.url, "current": name == saved.current})
        table.add_row(name, profile.url, "yes" if name == saved.current else "")
    admin.show(rows, table)
