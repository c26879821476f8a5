"""Checks the names of databases that clients send (R3, F82).

This happens before anything else is done with a name.
"""

from __future__ import annotations

from functools import lru_cache

from protocol.ids import DatabaseName, InvalidName
from runtime.gateway.calls import Call
from runtime.gateway.problems import Refusal


def checked(call: Call, name: str) -> str:
    """The name, if it is valid. Raises :class:`Refusal`."""
    call.named.add(_valid(call.app, name))
    return name


@lru_cache(4096)
def _valid(app: str, name: str) -> str:
    try:
        return DatabaseName(app, name).name
    except InvalidName as error:
        raise Refusal("invalid-name", str(error)) from None
