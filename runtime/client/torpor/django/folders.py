"""A file storage as one tenant sees it.

A tenant writes and deletes only in its own folder. It reads a name from the first place that has
it: its own folder, and then those of its sources. So a fork has its source's files, and its changes
hide them without touching them. A saved file's name includes the folder, so that the row still
finds it after a fork, a rename or an undrop, and its URL needs no request to the storage.
"""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportAttributeAccessIssue=false, reportArgumentType=false

from __future__ import annotations

import os
import posixpath
import secrets
from enum import Enum, auto
from pathlib import Path
from typing import Any

from attrs import frozen
from django.core.exceptions import SuspiciousFileOperation
from django.core.files.storage import FileSystemStorage
from django.db import connections, transaction

from torpor.django import identity, scope
from torpor.django.identity import FOLDERS, ROOT, Identity


class Reach(Enum):
    """Which files a name may mean, besides those in the tenant's own folder."""

    INHERITED = auto()
    """Those of its sources."""
    OUTSIDE_FOLDERS = auto()
    """Also those in no tenant's folder. A tenant's row may name one, such as a default."""
    ALL = auto()
    """Also those of other tenants, since any may have uploaded the file of a row that all share."""


@frozen
class TenantFolder:
    """Each method returns the name to give to the storage itself, unless it says otherwise. All
    raise SuspiciousFileOperation for a name that leaves the storage."""

    storage: Any
    alias: str
    owner: Identity
    reach: Reach

    def own_name(self, name: Any) -> str:
        name = self._normalized(name)
        return name if _is_within(name, self.owner.folder) else f"{self.owner.folder}/{name}"

    def name_to_read(self, name: Any) -> str:
        places = self._places(name)
        if len(places) == 1:
            return places[0]
        return next(filter(self.storage.exists, places), places[0])

    def name_to_write(self, name: Any) -> str:
        # The tenant's view has to name its folder. Otherwise a fork of it would not inherit that,
        # and an undrop would give it another.
        if self.owner.needs_view:
            with transaction.atomic(self.alias):
                identity.store_in_block(connections[self.alias], self.owner)
                transaction.on_commit(scope.forget_identities, self.alias)
        return self.own_name(name)

    def name_to_change(self, name: Any) -> str:
        """Prepare a file that the caller opens or removes with the calls of the operating system.
        An inherited file is copied first."""
        source = self.name_to_read(name)
        own = self.name_to_write(name)
        path = Path(self.storage.path(own))
        path.parent.mkdir(
            self.storage.directory_permissions_mode or 0o777, parents=True, exist_ok=True
        )
        if source != own and Path(self.storage.path(source)).is_file():
            # The copy gets its name only when it is complete, because it hides the original.
            with self.storage.open(source) as file:
                draft = self.storage.save(f"{self.owner.folder}/.{secrets.token_hex()}", file)
            Path(self.storage.path(draft)).replace(path)
        return own

    def listdir(self, name: Any) -> tuple[list[str], list[str]]:
        """Return the folders and the files that the tenant has under this name, in all places."""
        listings = []
        for place in self._places(name):
            try:
                listings.append(self.storage.listdir(place))
            except FileNotFoundError:
                continue
        if not listings and self._normalized(name):
            raise FileNotFoundError(f"the tenant has no folder {name}")
        folders = {folder for listing in listings for folder in listing[0]}
        files = {file for listing in listings for file in listing[1]}
        return sorted(folders - {FOLDERS}), sorted(files)

    def _places(self, name: Any) -> list[str]:
        """Return the names under which the storage may have this file, the tenant's own first."""
        name = self._normalized(name)
        if _is_within(name, self.owner.folder):
            return [name]
        folders = [self.owner.folder, *(each for each in self.owner.sources if each != ROOT)]
        places = [f"{folder}/{name}" for folder in folders]
        if _is_within(name.lower(), FOLDERS):  # Some file systems ignore the case.
            is_reached = any(_is_within(name, folder) for folder in folders)
        else:
            is_reached = ROOT in self.owner.sources or self.reach is Reach.OUTSIDE_FOLDERS
        if is_reached or self.reach is Reach.ALL:
            places.append(name)
        return places

    def _normalized(self, name: Any) -> str:
        name = os.fspath(name or "")
        if isinstance(self.storage, FileSystemStorage) and Path(name).is_absolute():
            name = os.path.relpath(name, str(self.storage.location))
        normalized = posixpath.normpath(name.replace("\\", "/").lstrip("/"))
        if _is_within(normalized, ".."):
            raise SuspiciousFileOperation(f"the name {name!r} leaves the tenant's folder")
        return "" if normalized == "." else normalized


def _is_within(name: str, folder: str) -> bool:
    return name == folder or name.startswith(f"{folder}/")
