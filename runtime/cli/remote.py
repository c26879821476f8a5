"""Sends the requests of ``torpor`` to the management API of a gateway."""

from __future__ import annotations

import json
import os
import ssl
from typing import Any

import click

from runtime.admin.rpc import all_pages
from runtime.cli.profiles import Profile, Unusable
from runtime.requests.registry import OPERATIONS
from torpor import Client, Forbidden, TorporError, Unauthorized, Unreachable, calls


def trusting(ca: str) -> ssl.SSLContext | None:
    """A context that trusts only these certificates (PEM), or None for the system's."""
    try:
        return ssl.create_default_context(cadata=ca) if ca else None
    except (ssl.SSLError, TypeError):
        raise Unusable("the CA's file holds no certificate in PEM") from None


def request(profile: Profile, do: str, arguments: dict[str, object]) -> Any:
    """Run the operation ``do`` through the profile's gateway, as :func:`runtime.admin.rpc.request`
    does through a node's socket. Raises ClickException."""
    operation = OPERATIONS[do]
    if not profile.key:
        raise Unusable(f"no key for {profile.url}: set TORPOR_KEY, or use torpor login URL")
    try:
        client = Client(None, [profile.url], profile.key, tls=trusting(profile.ca))
    except ValueError as error:
        raise Unusable(str(error)) from None

    def send(given: dict[str, Any]) -> tuple[Any, str]:
        call = calls.manage(operation.method, operation.path, given, json.loads)
        answer = client.request(call, operation.timeout_s + 5)
        return (answer["items"], answer["next_cursor"] or "") if operation.many else (answer, "")

    try:
        return all_pages(send, arguments)
    except Unreachable as error:
        advice = "If that node is down, use torpor login with another node's URL"
        raise Unusable(f"{error.detail}. {advice}") from None
    except (Unauthorized, Forbidden) as error:
        raise Unusable(error.detail + _source_of(profile.key)) from None
    except TorporError as error:
        unknown = (
            "; it may have taken effect, so check before you repeat it"
            if error.may_have_committed
            else ""
        )
        raise click.ClickException(error.detail + unknown) from None
    finally:
        client.disconnect()


def _source_of(key: str) -> str:
    """Return a hint if ``key`` is from the environment, where a forgotten one hides a login."""
    if key != os.environ.get("TORPOR_KEY"):
        return ""
    return ". The key came from TORPOR_KEY: to use a login instead, unset it or give --profile NAME"
