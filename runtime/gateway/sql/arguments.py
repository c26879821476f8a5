"""Passes the arguments of a statement to rqlited.

These rules hold:

- Their number is limited (F85), and they never become part of the statement's text.
- rqlited does not accept bytes. So an argument ``{"base64": …}`` is sent as hexadecimal text, and
  its parameter becomes ``unhex(parameter)``. The numbers and names of the parameters stay the same.
"""

from __future__ import annotations

import re
from typing import Annotated, Any, Final

from msgspec import Meta, Struct

from runtime.gateway.problems import Refusal

_DIGITS: Final = 9
"""SQLite refuses numbers of parameters that are longer, and Python does not read very long ones."""
_LETTER: Final = rb"[\w$\x80-\xff]"
_TO_A_PARAMETER: Final = re.compile(
    rb"""(?: '[^']*+'? | "[^"]*+"? | `[^`]*+`? | \[[^\]]*+\]?   # texts and quoted names
           | --[^\n]*+ | /\*.*?(?:\*/|\Z) | \xef\xbb\xbf       # comments, a byte order mark
           | [\w\x80-\xff]%b*+ | [^?:@$\#]                     # words, signs
         )*
         ( \?[0-9]*+ | [:@$\#](?:%b|::)*(?:\([^\s)]*+\)?)? )?"""
    % (_LETTER, _LETTER),
    re.VERBOSE | re.DOTALL,
)
"""As SQLite cuts a text, and without ever going back. The parser would keep a worker busy for a
second with one long statement (F281)."""

Integer = Annotated[int, Meta(ge=-(2**63), le=2**63 - 1)]


class Blob(Struct, frozen=True, forbid_unknown_fields=True):
    """Bytes, in arguments and in answers."""

    base64: bytes


Argument = None | bool | Integer | float | str | Blob
Arguments = list[Argument] | dict[str, Argument] | None
"""An array for ``?``, an object for ``:name``."""


class Bound(Struct, frozen=True):
    """A statement and its arguments, in rqlited's format."""

    sql: str
    args: list[Any] | dict[str, Any]

    @property
    def array(self) -> list[Any]:
        """This statement in the body of a request."""
        if isinstance(self.args, dict):
            return [self.sql, self.args] if self.args else [self.sql]
        return [self.sql, *self.args]


def bind(sql: str, args: Arguments, most: int) -> Bound:
    """Combine a vetted statement with its arguments. ``most``: the limit for their number. Raises
    :class:`Refusal`."""
    if not args:
        return Bound(sql, [])
    if len(args) > most:
        raise Refusal("too-many-parameters", f"{len(args)} arguments; at most {most} are allowed")
    if isinstance(args, dict):
        _check_names(sql, args)
        names = frozenset(name for name, value in args.items() if isinstance(value, Blob))
        return (
            Bound(_unhex(sql, names), {n: _hex(v) for n, v in args.items()})
            if names
            else Bound(sql, args)
        )
    numbers = frozenset(n for n, value in enumerate(args, 1) if isinstance(value, Blob))
    return (
        Bound(_unhex(sql, numbers), [_hex(value) for value in args])
        if numbers
        else Bound(sql, args)
    )


def parameters(sql: str) -> list[tuple[int, str]]:
    """The parameters of a vetted statement: their positions in bytes, and their texts."""
    found = _TO_A_PARAMETER.finditer(sql.encode())
    return [(one.start(1), one[1].decode()) for one in found if one[1]]


def _check_names(sql: str, args: dict[str, Argument]) -> None:
    """Make sure that each parameter has an argument. Otherwise rqlited would write NULL for
    it. Raises :class:`Refusal`."""
    wanted = {name if name[0] == "?" else name[1:] for _, name in parameters(sql)}
    if missing := sorted(wanted - args.keys()):
        raise Refusal("bad-request", f"no argument for {', '.join(missing)}"[:200])


def _hex(value: Any) -> Any:
    return value.base64.hex() if isinstance(value, Blob) else value


def _unhex(sql: str, blobs: frozenset[str] | frozenset[int]) -> str:
    """Wrap the parameters that are bytes. ``blobs``: their names without prefix, or their numbers
    as SQLite counts them."""
    raw = sql.encode()
    parts: list[bytes] = []
    numbers: dict[str, int] = {}
    last = end = 0
    for offset, name in parameters(sql):
        if name == "?":
            number = last + 1
        elif name.startswith("?"):
            number = int(name[1:].lstrip("0")[:_DIGITS] or 0)
        else:
            number = numbers.setdefault(name, last + 1)
        last = max(last, number)
        if name[1:] in blobs or number in blobs:
            after = offset + len(name.encode())
            parts += [raw[end:offset], b"unhex(", raw[offset:after], b")"]
            end = after
    return b"".join([*parts, raw[end:]]).decode()
