"""Patches Django so that each call of a file storage goes to the current tenant's folder.

The patch is on the attributes of ``Storage``, so it covers every subclass and every instance, also
those in the fields of other packages. ``folders`` says which file a name means.
"""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportAttributeAccessIssue=false, reportArgumentType=false

from __future__ import annotations

import io
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from typing import Any, Final

from django.conf import STATICFILES_STORAGE_ALIAS, settings
from django.contrib.staticfiles import finders
from django.core.files.storage import FileSystemStorage, Storage, StorageHandler, storages
from django.db import DEFAULT_DB_ALIAS
from django.db.models.fields.files import FieldFile

from torpor.django import scope
from torpor.django.folders import Reach, TenantFolder
from torpor.django.patching import wrap

_is_resolved: Final = ContextVar("torpor.django.files.is_resolved", default=False)
"""True within a storage's method. The calls that it makes already have the storage's own names."""
_reach: Final = ContextVar("torpor.django.files.reach", default=Reach.INHERITED)
"""This is wider than its default within a method of a ``FileField``'s value."""


def install() -> None:
    wrap(Storage, "__getattribute__", _storage_attribute)
    wrap(FieldFile, "save", _save_for_row)
    wrap(FieldFile, "delete", _delete_for_row)
    wrap(FieldFile, "open", _open_for_row)
    FieldFile.path = property(partial(_change_for_row, FieldFile.path.fget))
    for name in ("file", "url", "size"):
        original = getattr(FieldFile, name)
        setattr(FieldFile, name, original.getter(partial(_for_row, original.fget)))
    wrap(StorageHandler, "__getitem__", _get_storage)
    wrap(finders.FileSystemFinder, "__init__", _init_finder)
    wrap(finders.AppDirectoriesFinder, "__init__", _init_finder)


def _storage_attribute(get: Any, storage: Any, name: str) -> Any:
    attribute = get(storage, name)
    if name not in _OPERATIONS:
        return attribute
    # Django's own `save` chooses a name that is free in all of the tenant's places, and then calls
    # `_save`. Another `save` may never call that.
    if name == "save" and type(storage).save is Storage.save:
        return attribute
    return partial(_call, _OPERATIONS[name], storage, attribute)


def _call(operation: Any, storage: Any, method: Any, /, *args: Any, **options: Any) -> Any:
    if _is_resolved.get():
        return method(*args, **options)
    if _is_static(storage) or (folder := _current_folder(storage)) is None:
        return _resolved(method, *args, **options)
    if not args:
        args = (options.pop("path") if "path" in options else options.pop("name"),)
    if operation is _save_overridden:
        return operation(folder, method, *args, **options)
    return _resolved(operation, folder, method, *args, **options)


def _current_folder(storage: Any) -> TenantFolder | None:
    """Return the folder of the default alias's tenant, or else of the first alias that has one."""
    for alias in (DEFAULT_DB_ALIAS, *sorted(scope.current_tenants())):
        if name := scope.current_tenant(alias):
            return TenantFolder(storage, alias, scope.identity_of(alias, name), _reach.get())
    return None


def _resolved(function: Any, /, *args: Any, **options: Any) -> Any:
    token = _is_resolved.set(True)
    try:
        return function(*args, **options)
    finally:
        _is_resolved.reset(token)


def _read(folder: TenantFolder, method: Any, name: Any, *args: Any, **options: Any) -> Any:
    return method(folder.name_to_read(name), *args, **options)


def _save(folder: TenantFolder, method: Any, name: Any, *args: Any, **options: Any) -> Any:
    return method(folder.name_to_write(name), *args, **options)


def _save_overridden(
    folder: TenantFolder, save: Any, name: Any, content: Any, max_length: Any = None, **options: Any
) -> Any:
    name = folder.storage.get_available_name(name or content.name, max_length=max_length)
    return save(folder.name_to_write(name), content, **options)


def _delete(folder: TenantFolder, method: Any, name: Any, *args: Any, **options: Any) -> Any:
    return method(folder.own_name(name), *args, **options)


def _listdir(folder: TenantFolder, _: Any, name: Any) -> Any:
    return folder.listdir(name)


def _open(folder: TenantFolder, method: Any, name: Any, mode: str = "rb", **options: Any) -> Any:
    if not _writes(mode):
        source = folder.name_to_read(name)
        file = method(source, mode, **options)
        if source != folder.own_name(name) and hasattr(file, "open"):
            file.open = partial(_reopen_inherited, file.open)
        return file
    if isinstance(folder.storage, FileSystemStorage):
        name = folder.name_to_change(name)
    return method(folder.name_to_write(name), mode, **options)


def _reopen_inherited(reopen: Any, mode: str | None = None, *args: Any, **options: Any) -> Any:
    """Wrap the ``open`` of an inherited file, which does not go through the storage."""
    if mode and _writes(mode):
        raise io.UnsupportedOperation("this file is inherited: to write it, use storage.open()")
    return reopen(mode, *args, **options)


def _path(folder: TenantFolder, method: Any, name: Any) -> Any:
    """Return a path in the tenant's own folder, because the caller may write or remove the file."""
    if isinstance(folder.storage, FileSystemStorage):
        return method(folder.name_to_change(name))
    return method(folder.name_to_read(name))


def _writes(mode: str) -> bool:
    return bool(set(mode) & set("wax+"))


_OPERATIONS: Final[dict[str, Callable[..., Any]]] = {
    "save": _save_overridden,
    "_save": _save,
    "open": _open,
    "path": _path,
    "delete": _delete,
    "listdir": _listdir,
    "exists": _read,
    "size": _read,
    "url": _read,
    "get_accessed_time": _read,
    "get_created_time": _read,
    "get_modified_time": _read,
}


def _for_row(method: Any, file: Any, /, *args: Any) -> Any:
    """Wrap a method of a ``FileField``'s value. Its name is never resolved yet, even if a storage
    reads the value as the content of another file."""
    origin = scope.origin_of(file.instance)
    is_shared = bool(origin) and not any(origin.values())
    reach = _reach.set(Reach.ALL if is_shared else Reach.OUTSIDE_FOLDERS)
    is_resolved = _is_resolved.set(False)
    try:
        return method(file, *args)
    finally:
        _is_resolved.reset(is_resolved)
        _reach.reset(reach)


def _require_own_tenant(file: Any) -> None:
    """Raise ProgrammingError if a tenant's row is used outside that tenant. There, the name in a
    fork's row would mean the source's file itself."""
    for alias, origin in scope.origin_of(file.instance).items():
        if origin:
            scope.require_same_tenant("file", origin, scope.current_tenant(alias))


def _change_for_row(method: Any, file: Any, /, *args: Any) -> Any:
    _require_own_tenant(file)
    return _for_row(method, file, *args)


def _save_for_row(save_file: Any, file: Any, name: Any, content: Any, save: bool = True) -> None:
    _change_for_row(save_file, file, name, content, False)
    if save:  # The model's signals must not have the row's reach.
        file.instance.save()


def _delete_for_row(delete: Any, file: Any, save: bool = True) -> None:
    _require_own_tenant(file)
    delete(file, save)


def _open_for_row(open_file: Any, file: Any, mode: str = "rb") -> Any:
    if _writes(mode):
        _require_own_tenant(file)
        # Django reopens a closed file by its path, which may be that of the source's file.
        if file._committed and file.closed:
            file.file = None
    return _for_row(open_file, file, mode)


def _is_static(storage: Any) -> bool:
    """Return whether a storage has the project's static files, which all tenants share."""
    if storage is storages._storages.get(STATICFILES_STORAGE_ALIAS):
        return True
    if isinstance(storage, FileSystemStorage) and settings.STATIC_ROOT:
        if Path(storage.location) == Path(settings.STATIC_ROOT).absolute():
            return True
    return getattr(storage, "_torpor_is_static", False)


def _get_storage(get: Any, handler: Any, alias: str) -> Any:
    """Wrap ``storages[alias]``. The first request of any tenant may create the storage of static
    files, which then reads its manifest."""
    return _resolved(get, handler, alias)


def _init_finder(init: Any, finder: Any, *args: Any, **options: Any) -> None:
    init(finder, *args, **options)
    for storage in finder.storages.values():
        storage._torpor_is_static = True
