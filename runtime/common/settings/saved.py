"""The settings that ``torpor init`` and ``join`` save, and those that a new node inherits."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from itertools import groupby
from pathlib import Path
from typing import Any, Final

from runtime.common.settings.kinds import Address, Kind
from runtime.common.settings.load import Settings, fields_of, sections
from runtime.common.settings.removed import REMOVED, notice

_SHARED: Final = ("database.", "gateway.", "history.", "discovery.health_check_interval")
_OF_MACHINE: Final = (
    *("database.max_databases", "database.port_range_", "history.secret_file"),
    *("gateway.listen", "gateway.internal_listen"),
    *("gateway.tls_", "gateway.workers"),
)
"""A new node inherits the keys that begin with a prefix in ``_SHARED``, unless they begin with a
prefix in ``_OF_MACHINE``."""
_WILDCARDS: Final = ("0.0.0.0", "::")  # noqa: S104 (nothing is bound here)


def inherited(settings: Settings) -> list[str]:
    """Return the settings that a new node inherits when it joins through this one, in the syntax of
    ``--set``. Without them, the new node might, for example, not back up the databases that it
    leads."""
    return [
        f"{section}.{name}={kind.write(value)}"
        for section, name, kind, value in _changed(settings)
        if _is_inherited(f"{section}.{name}", value)
    ]


def _is_inherited(key: str, value: object) -> bool:
    if key == "metrics.listen":  # An address of all interfaces is valid on every machine.
        return isinstance(value, Address) and value.host in _WILDCARDS
    return key.startswith(_SHARED) and not key.startswith(_OF_MACHINE)


def restored(backed_up: Iterable[str]) -> tuple[list[str], list[str]]:
    """Choose the settings that a cluster inherits from the backup that it is restored from.

    Args:
        backed_up: What :func:`inherited` returned in the old cluster, possibly in an older release.

    Returns:
        The settings to apply, and a notice for each one that has been removed since. The bucket is
        left out, because the options of ``torpor init`` decide it.
    """
    changes: list[str] = []
    notices: list[str] = []
    for change in backed_up:
        key = change.partition("=")[0]
        if key in REMOVED:
            notices.append(notice(key))
        elif key != "history.url":
            changes.append(change)
    return changes, notices


def text(settings: Settings) -> str:
    """Return the text of the file :data:`runtime.common.settings.load.SAVED`, which has all
    settings that differ from the defaults. Paths are absolute. The data directory itself is left
    out, so that it can be moved."""
    lines = ["# Saved when this node was set up. Edit it, and restart with `torpor start`."]
    changed = (change for change in _changed(settings) if change[:2] != ("node", "data_dir"))
    for section, entries in groupby(changed, lambda change: change[0]):
        lines.append(f"{section}:")
        for _, name, kind, value in entries:
            plain = value.absolute() if isinstance(value, Path) else value
            quoted = isinstance(value, str | Path | Address)
            written = json.dumps(str(plain), ensure_ascii=False) if quoted else kind.write(value)
            lines.append(f"  {name}: {written}")
    return "\n".join(lines) + "\n"


def _changed(settings: Settings) -> Iterator[tuple[str, str, Kind[Any], Any]]:
    """Yield the section, name, kind and value of each setting that differs from its default."""
    for section in sections():
        values = getattr(settings, section)
        for name, kind, default, _ in fields_of(values):
            if (value := getattr(values, name)) != default:
                yield section, name, kind, value
