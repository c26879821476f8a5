"""Shows the server that a program is alive, while its transaction is idle with the write lock.

The server takes the lock from an idle transaction, because its client may be dead. So a thread
sends a *keep-alive* for each such transaction of the process. A task would not do, because the
program may block its event loop. The thread runs only while a transaction has the lock.

:func:`watch` runs in the program's threads, where a signal handler can raise at any line. So it
takes no lock, and avoids :class:`threading.Thread`, whose start does.
"""

from __future__ import annotations

import _thread
import contextlib
import os
import ssl
import time
import weakref
from collections.abc import Callable
from typing import Final

from attrs import define

from torpor import calls
from torpor.blocking_transport import Transport
from torpor.policy import Answered, Gateways, Send
from torpor.session import Session
from torpor.wire import ClientHeaders

_INTERVAL_S: Final = 1.0
"""How long a transaction is idle before its first keep-alive, the time between two, and how long
each waits for one gateway. The server waits for five seconds."""
_REJECTIONS: Final = 5
"""A holder's keep-alives end once so many in a row were rejected: its session has ended, or the
gateways are of a release without keep-alives. One rejection does not show that, because a gateway
that cannot reach the session's node reports the session as lost."""


@define
class _Holder:
    """A session that may have the write lock, and all that its keep-alives need."""

    session: weakref.ref[Session]
    """The reference is weak, so that a connection which is garbage-collected loses its lock."""
    pid: int
    step: int
    """The number of the step that has ended at ``idle_since``."""
    idle_since: float
    database: str
    token: str
    gateways: Gateways
    headers: ClientHeaders
    tls: ssl.SSLContext | None
    rejections: int = 0


_holders: Final[dict[int, _Holder]] = {}
"""The holders, by the ``id`` of their sessions."""
_running: Final[dict[int, _thread.LockType]] = {}
"""For each process, a lock that its thread holds. A forked child does not inherit the thread."""


def watch(
    session: Session, gateways: Gateways, headers: ClientHeaders, tls: ssl.SSLContext | None
) -> None:
    """Start or stop the keep-alives of a session, whose exchange has just ended."""
    if (token := session.locking_token) is None:
        _holders.pop(id(session), None)
        return
    pid = os.getpid()
    earlier = _holders.get(id(session))
    # An exchange without a request, as in the page cache, has shown the server nothing.
    if earlier is None or (earlier.token, earlier.step) != (token, session.number):
        now = time.monotonic()
        _holders[id(session)] = _Holder(
            weakref.ref(session),
            pid,
            session.number,
            now,
            session.database,
            token,
            gateways,
            headers,
            tls,
        )
    running = _running.setdefault(pid, _thread.allocate_lock())
    if not running.locked():
        _start(_run, running)


def _start[T](function: Callable[[T], None], argument: T) -> None:
    # A process that is exiting, or is at its limit of threads, goes on without keep-alives.
    with contextlib.suppress(RuntimeError):
        _thread.start_new_thread(function, (argument,))


def _run(running: _thread.LockType) -> None:
    while running.acquire(blocking=False):
        try:
            time.sleep(_INTERVAL_S)
            for key, holder in _holders.copy().items():
                is_rejected = holder.rejections >= _REJECTIONS
                if holder.session() is None or holder.pid != os.getpid() or is_rejected:
                    _forget(key, holder)
                elif time.monotonic() - holder.idle_since >= _INTERVAL_S:
                    _start(_send, holder)  # One slow gateway must not delay the other holders.
        finally:
            running.release()
        # This follows the release, because `watch` starts no thread while the lock is held.
        if not _holders:
            return


def _forget(key: int, holder: _Holder) -> None:
    """Remove a holder, but not a newer one that :func:`watch` has just put in its place."""
    if (removed := _holders.pop(key, holder)) is not holder:
        _holders.setdefault(key, removed)


def _send(holder: _Holder) -> None:
    """Send one keep-alive. It has a connection of its own, because all of the client's may be
    waiting for this very lock."""
    call = calls.session_step(
        holder.database, [], state={}, session=holder.token, number=0, consistency=None
    )
    is_rejected = False
    with contextlib.closing(Transport(holder.tls, connections=None)) as transport:
        for peer in holder.gateways.order(time.monotonic()):
            outcome = transport.send(call, Send(peer, _INTERVAL_S), holder.headers)
            if not isinstance(outcome, Answered):
                continue
            if outcome.status == 200:
                holder.rejections = 0
                return
            is_rejected |= outcome.status < 500 and outcome.status != 429
    if is_rejected:
        holder.rejections += 1
