"""The node's steps of an import; see :mod:`runtime.gateway.api.imports`."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Protocol

from attrs import frozen

from protocol.ids import DatabaseName
from protocol.wire.records import Origin, Position
from runtime import operations
from runtime.history.handlers.dropped import STAGED_FOR
from runtime.history.handlers.origins import Contents, Origins, explained, internal_of
from runtime.history.service import Histories
from runtime.machine import uploads


class MigrationCheck(Protocol):
    """What an import needs from :class:`runtime.migrations.commands.Migrations`, which in turn
    depends on history."""

    async def check_import(self, database: DatabaseName, file: Path) -> None:
        """Reject the file if the migrations of the database's set cannot be applied to it."""
        ...


@frozen
class Imports:
    """Stages an uploaded file, gives its contents to a database, and cleans up. Every method raises
    :class:`~runtime.operations.Rejected`."""

    data_dir: Path
    histories: Histories
    origins: Origins
    migrations: MigrationCheck

    async def stage(self, given: operations.Stage) -> dict[str, Any]:
        """Make a built file an origin. Returns the members of :class:`operations.Import` for it."""
        file = self.data_dir / uploads.DIRECTORY / given.upload / uploads.BUILT
        await self.migrations.check_import(DatabaseName(given.app, given.name), file)
        with explained():
            size = file.stat().st_size
            origin = await self.histories.stage(file)
            (self.histories.history(origin.history).path / STAGED_FOR).write_text(
                internal_of(given.app, given.name)
            )
        source = self.origins.state.config.peer
        position = str(origin.position)
        return {"history": origin.history, "position": position, "source": source, "size": size}

    async def apply(self, given: operations.Import) -> dict[str, Any]:
        origin = Origin(given.history, Position.parse(given.position))
        contents = Contents(origin, (given.source,), given.size)
        _, undo = await self.origins.put(
            given.app,
            given.name,
            contents,
            replace=given.replace,
            only=given.incarnation,
            unless_after=Position.parse(given.unless_after) if given.unless_after else None,
        )
        return {"success": True} | ({"undo": undo} if undo else {})

    async def end(self, given: operations.Import) -> None:
        """Delete the staged history. By now a majority of the members has the origin, or the import
        has failed."""
        with explained():
            await self.histories.erase(given.history)
