"""Writes the fixtures that need no node, and compares this tree with them."""

from __future__ import annotations

import json
from pathlib import Path

from protocol.wire import codec
from protocol.wire.versions import NEWEST, OLDEST
from tests.formats import declarations, samples


def write(into: Path) -> None:
    """Write this tree's ``declarations.json`` and ``messages.json`` into an existing folder."""
    _write(into / "declarations.json", {"protocol": NEWEST, **declarations.as_of(NEWEST)})
    _write(into / "messages.json", samples.of_each_tag())


def _write(path: Path, entries: dict[str, object]) -> None:
    """One line for each entry, so that a diff is readable."""
    lines = (f"{json.dumps(key)}: {json.dumps(value)}" for key, value in entries.items())
    path.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def protocol(release: Path) -> int:
    """The protocol version of the fixtures in this folder."""
    return json.loads((release / "declarations.json").read_text())["protocol"]


def changes(release: Path) -> list[str]:
    """How this tree breaks with the declarations, messages and rows in this folder."""
    declared = json.loads((release / "declarations.json").read_text())
    version = declared.pop("protocol")
    current = declarations.as_of(version)
    if version < OLDEST:
        # This tree does not run beside that release, so it may have messages that the release lacks.
        current = {name: current[name] for name in current.keys() & declared.keys()}
    found = declarations.changes(declared, current)
    for name, sample in json.loads((release / "messages.json").read_text()).items():
        data = bytes.fromhex(sample["bytes"])
        try:
            value = codec.decode(data) if sample["tag"] in codec.WIRE else codec.decode_row(data)
        except codec.CodecError as error:
            found.append(f"{name} cannot be read: {error}")
            continue
        if not samples.has(samples.by_field(value), sample["fields"]):
            found.append(f"{name} is read with other values")
        if codec.encode(value) != data:
            found.append(f"{name} is written with other bytes")
    return found
