"""Checks the names of databases that clients send (R3, F82), and that their keys open them (R24).

This happens before anything else is done with a name, in the first gateway that a request meets.
So a refusal does not tell whether the database exists.
"""

from __future__ import annotations

from functools import lru_cache

from protocol.ids import DatabaseName, InvalidName
from runtime.gateway.calls import Call
from runtime.gateway.problems import Refusal


def checked(call: Call, name: str) -> str:
    """The name, if it is valid and the caller may use it. The first call for a request also charges
    it to the database's share of the application's rate. Raises :class:`Refusal`."""
    if not call.caller.opens(_valid(call.app, name)):
        raise Refusal("forbidden", f"this key opens {call.caller.databases!r}, and not {name!r}")
    if call.caller.charge is not None and name not in call.named:
        call.caller.charge(name)
    call.named.add(name)
    return name


@lru_cache(4096)
def _valid(app: str, name: str) -> str:
    try:
        return DatabaseName(app, name).name
    except InvalidName as error:
        raise Refusal("invalid-name", str(error)) from None
