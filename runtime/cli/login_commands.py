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


@click.command()
@click.argument("url")
@click.option("--name", help="What the profile is called. Default: the host of URL.")
@click.option(
    "--key-file",
    type=click.Path(path_type=Path),
    help="A file of yours alone that holds the key. Default: a prompt, or standard input.",
)
@click.option("--ca", type=click.File(errors="replace"), help="The certificate of a private CA.")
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
    allow_http: bool,
) -> None:
    """Check a key at the gateway URL, and save both as the current profile. Later commands go
    there, unless a node runs on this machine."""
    host = _host(url, allow_http=allow_http)
    if key_file is not None:
        key = profiles.read_private(key_file)
    else:
        key = click.prompt("Key", hide_input=True) if sys.stdin.isatty() else sys.stdin.readline()
    if not key.strip():
        raise Unusable("no key: type it, give it on standard input, or use --key-file")
    profile = Profile(url.rstrip("/"), key.strip(), ca.read() if ca else "")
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
        first = "a node of this machine, or a TORPOR_ variable, comes first"
        click.echo(f"{first}: use torpor --profile {saved.current}", err=True)


def _host(url: str, *, allow_http: bool) -> str:
    try:
        parts = urlsplit(url)
        host = parts.hostname if parts.port != 0 else None
    except ValueError:
        parts = host = None
    if parts is None or not host or parts.scheme not in ("http", "https") or "@" in parts.netloc:
        raise click.UsageError("URL is the address of a gateway: https://host:port")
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
        saved.current = ""  # never another cluster, which the next command would reach unnoticed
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
            raise Unusable(f"there is no profile {use}")
        saved.current = use
        profiles.save(saved)
    table, rows = new_table("profile", "url", "current"), list[dict[str, object]]()
    for name, one in sorted(saved.profiles.items()):
        rows.append({"name": name, "url": one.url, "current": name == saved.current})
        table.add_row(name, one.url, "yes" * (name == saved.current))
    admin.show(rows, table)
