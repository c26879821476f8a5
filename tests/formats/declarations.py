"""The declarations of all that nodes send to each other or store, as text.

They are found, not listed: the codec's tags, every msgspec struct outside :data:`LOCAL`, every
``PeerQuery``, and all classes that these contain.
"""

from __future__ import annotations

import ast
import importlib
import types
from collections.abc import Iterator
from typing import Annotated, Any, Final, Literal, Union, get_args, get_origin, get_type_hints

import attrs
import msgspec

from protocol.wire import codec
from protocol.wire.versions import Since
from runtime.common.pages import layout
from runtime.common.sql import messages
from runtime.gateway.api.hrana import stream
from runtime.node.network import direct, gossip, rpc
from tests.formats import ROOT

LOCAL: Final = (
    "runtime.cli",
    "runtime.client",
    "runtime.common.channel",
    "runtime.common.confinement",
    "runtime.common.operations",
    "runtime.common.pages.log_check",
    "runtime.common.requests.calls",
    "runtime.common.requests.problems",
    "runtime.common.settings",
    "runtime.common.sql",
    "runtime.common.trust",
    "runtime.gateway",
    "runtime.node.rqlited",
    "runtime.node.workers",
    "runtime.sandbox",
)
"""The structs of these modules stay within the processes of one node, or belong to other programs,
unless another format contains one."""
SHARED: Final = (
    "runtime.common.sql.work",
    "runtime.common.sql.sets",
)
"""Exceptions: these travel between gateways, or are stored."""
_STORED: Final = (messages.Outcome, stream.Saved)
"""Kept with an idempotency key, and in a client's baton."""


class Declarations:
    """``found``: name → its declaration, as protocol ``version`` has it."""

    def __init__(self, version: int) -> None:
        self.version = version
        self.found: dict[str, Any] = {}

    def spelled(self, hint: Any) -> str:
        """A type as text. A class is only named, and gets an entry of its own."""
        hint = getattr(hint, "__supertype__", hint)
        origin, arguments = get_origin(hint), get_args(hint)
        if origin is Annotated:
            return self.spelled(arguments[0])
        if origin is Literal:
            return " | ".join(sorted(map(repr, arguments)))
        if origin in (Union, types.UnionType):
            return " | ".join(map(self.spelled, arguments))
        if origin is not None:
            return f"{origin.__name__}[{', '.join(map(self.spelled, arguments))}]"
        if (names := _fields(hint)) is None:
            return str(getattr(hint, "__name__", hint))
        name = f"{hint.__module__}.{hint.__qualname__}"
        if name not in self.found and getattr(hint, "SINCE", 0) <= self.version:
            self.found[name] = []  # it may contain itself
            hints = get_type_hints(hint, include_extras=True)
            self.found[name] = [
                f"{field}: {self.spelled(hints[field])}"
                for field in names
                if _since(hints[field]) <= self.version
            ] + _options(hint)
        return hint.__name__


def _fields(kind: Any) -> tuple[str, ...] | None:
    if isinstance(kind, type) and attrs.has(kind):
        return tuple(field.name for field in attrs.fields(kind) if field.init)
    return getattr(kind, "__struct_fields__", getattr(kind, "_fields", None))


def _since(hint: Any) -> int:
    marks = getattr(hint, "__metadata__", ())
    return max((mark.version for mark in marks if isinstance(mark, Since)), default=0)


def _options(kind: Any) -> list[str]:
    config = getattr(kind, "__struct_config__", None)
    return [
        f"({name}={value})"
        for name in ("array_like", "tag")
        if (value := getattr(config, name, None)) is not None and value is not False
    ]


def _modules() -> Iterator[tuple[types.ModuleType, str]]:
    for path in sorted((ROOT / "runtime").rglob("*.py")):
        name, text = ".".join(path.relative_to(ROOT).with_suffix("").parts), path.read_text("utf-8")
        local = name.startswith(LOCAL) and name not in SHARED
        if not local and ("Struct" in text or "PeerQuery(" in text):
            yield importlib.import_module(name), text


def as_of(version: int) -> dict[str, Any]:
    """All declarations by name, without what a later protocol version has added."""
    all_of = Declarations(version)
    found = all_of.found
    for tag, kind in codec.TAGS.items():
        if getattr(kind, "SINCE", 0) <= version:
            found[f"tag {tag}"] = all_of.spelled(kind)
    for kind in _STORED:
        all_of.spelled(kind)
    for module, text in _modules():
        for kind in vars(module).values():
            if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
                if kind.__module__ == module.__name__:
                    all_of.spelled(kind)
        for node in ast.walk(ast.parse(text)):
            match node:
                case ast.Call(ast.Name("PeerQuery"), [_, _, name, kind, *_]):
                    name, kind = (
                        eval(ast.unparse(expression), vars(module)) for expression in (name, kind)
                    )
                    found[f"response to {name}"] = all_of.spelled(kind)
                case _:
                    pass
    found["libp2p"] = [direct.PROTOCOL, rpc.PROTOCOL, gossip.TOPIC]
    found["outer file"] = layout.SCHEMA
    return dict(sorted(found.items()))


def changes(frozen: dict[str, Any], now: dict[str, Any]) -> list[str]:
    """How ``now`` breaks with a release's declarations. A new struct or request breaks nothing by
    itself, but the engine would send a new message to anybody."""
    changed = [
        f"{name} was {was}, and is {now.get(name, 'gone')}"
        for name, was in frozen.items()
        if now.get(name) != was
    ]
    new = [name for name in now if name.startswith("tag ") and name not in frozen]
    return changed + [f"{name} ({now[name]}) is new, and has no SINCE" for name in new]
