"""Which dropped databases an erasure deletes. ``test_erasure.py`` shows that it leaves no byte."""

from __future__ import annotations

from pathlib import Path

import trio

from runtime.common.machine.directories import Directories
from runtime.common.machine.reserve import DiskReserve
from runtime.common.operations.history import Erase
from runtime.node.history.handlers.dropped import Dropped, Note
from runtime.node.history.handlers.erasure import Erasures
from runtime.node.history.service import Histories
from tests.node.services.local_node import lone_node


async def test_erasure_spares_an_incarnation_of_another_name_or_application(
    tmp_path: Path, nursery: trio.Nursery
) -> None:
    """The caller is authorized for the name, but can send any incarnation."""
    node = lone_node(tmp_path)
    directories = Directories(tmp_path)
    histories = Histories(
        node.state,
        directories,
        node.network,
        DiskReserve(tmp_path, 0),
        run_of=lambda _: None,
        tasks=nursery,
        live=node.live,
        keep_s=3600.0,
        limit=lambda _: 0,
    )
    dropped = Dropped(node, directories, histories, None)
    erasures = Erasures(node, directories, histories, dropped, None)
    for incarnation, app, name in (
        ("s1-1-aa", "shop", "users"),
        ("s1-2-bb", "shop", "users"),
        ("s1-3-cc", "shop", "orders"),
        ("s1-4-dd", "bakery", "users"),
    ):
        dropped.notes[incarnation] = Note(app, name, f"{app}_{name}", incarnation, time=1, size=0)
        histories.history(incarnation).create()
    for incarnation in ("s1-2-bb", "s1-3-cc", "s1-4-dd"):
        await erasures.order(Erase(app="shop", name="users", incarnation=incarnation), None)
    assert histories.retention.ids() == ["s1-1-aa", "s1-3-cc", "s1-4-dd"]
