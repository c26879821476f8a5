"""Notices when a recorded migration uses another database, the network or another process.

What it does there reaches no tenant, and what it learns there may not hold for any. This guards
against mistakes, and is no sandbox."""

from __future__ import annotations

import inspect
import site
import socket
import sqlite3
import sys
import sysconfig
from collections.abc import Callable, Container, Generator
from contextlib import contextmanager
from functools import cache
from types import BuiltinMethodType, CodeType, MethodDescriptorType
from typing import Any, Final

import apsw

_DATABASE: Final = "uses a database connection of its own"
_NETWORK: Final = "uses the network"
_PROCESS: Final = "starts a process"
_AUDIT_EVENTS: Final = {
    "sqlite3.connect": _DATABASE,
    **dict.fromkeys(("socket.connect", "socket.getaddrinfo", "socket.gethostbyname"), _NETWORK),
    **dict.fromkeys(("subprocess.Popen", "_posixsubprocess.fork_exec", "os.system"), _PROCESS),
    **dict.fromkeys(("os.exec", "os.fork", "os.forkpty", "os.posix_spawn", "os.spawn"), _PROCESS),
}
_CONNECTIONS: Final = (sqlite3.Connection, apsw.Connection, apsw.Cursor)
_TOOL: Final = 4
"""An id of :mod:`sys.monitoring` that is not reserved for debuggers, coverage or profilers."""
_LIBRARIES: Final = (
    sysconfig.get_path("stdlib"),
    *site.getsitepackages(),
    site.getusersitepackages(),
)
_reports: Final[list[Callable[[str], None]]] = []


@cache
def _add_audit_hook() -> None:
    """Add the hook once, because it cannot be removed."""

    def audit(event: str, _arguments: object) -> None:
        if _reports and event in _AUDIT_EVENTS:
            _reports[-1](_AUDIT_EVENTS[event])

    sys.addaudithook(audit)


def _is_importing_library(loaded: Container[str]) -> bool:
    """Return whether the caller runs for the import of a library that is not among the ``loaded``
    modules. Many probe their machine then, as urllib3 does for IPv6."""
    frame = inspect.currentframe()
    while frame and frame.f_code.co_name != "<module>":
        frame = frame.f_back
    if frame is None or not frame.f_code.co_filename.startswith(_LIBRARIES):
        return False
    # A revision of an installed project is no library. Alembic does not add it to the modules.
    name = frame.f_globals.get("__name__", "")
    return name in sys.modules and name not in loaded


@contextmanager
def watched(own: sqlite3.Connection, report: Callable[[str], None]) -> Generator[None]:
    """Call ``report`` before any thread reaches beyond the connection ``own``, with words that say
    how. If it raises, that step fails. Only one such block can run at a time."""
    loaded = set(sys.modules)

    def notice(how: str) -> None:
        if not _is_importing_library(loaded):
            report(how)

    # No audit event comes from apsw, or from a connection that is open already, as in a pool. A
    # call site that returns DISABLE is not watched again, which is much faster.
    def on_call(_code: CodeType, _offset: int, function: Any, first: object) -> object:
        # Only methods in C count. Inspecting any other object could run the code of a lazy proxy.
        if type(function) not in (MethodDescriptorType, BuiltinMethodType):
            return sys.monitoring.DISABLE
        owner = getattr(function, "__self__", first)
        if isinstance(owner, sqlite3.Cursor):
            owner = owner.connection
        if owner is own:
            return None
        if isinstance(owner, socket.socket):
            return notice(_NETWORK)
        # Other drivers that are written in C are recognized by the DB-API's method.
        if isinstance(owner, _CONNECTIONS) or function.__name__ == "cursor":
            return notice(_DATABASE)
        return sys.monitoring.DISABLE

    _add_audit_hook()
    sys.monitoring.use_tool_id(_TOOL, __name__)
    sys.monitoring.register_callback(_TOOL, sys.monitoring.events.CALL, on_call)
    sys.monitoring.set_events(_TOOL, sys.monitoring.events.CALL)
    sys.monitoring.restart_events()
    _reports.append(notice)
    try:
        yield
    finally:
        _reports.pop()
        sys.monitoring.free_tool_id(_TOOL)
