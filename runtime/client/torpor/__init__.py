"""The client library for Python (R20), for threads, asyncio and trio.

:class:`Client` is the synchronous client, and :class:`AsyncClient` the one for asyncio and trio.
All exceptions of a call are subclasses of :class:`TorporError`. Results are frozen values. The
library imports no event loop, server or libp2p.

>>> with Client(app="myapp", peers=["http://127.0.0.1:8080"], key=key) as client:
...     users = client.database("users")
...     users.execute("INSERT INTO people (name) VALUES (?)", ["Ada"], idempotency_key=True)
...     users.query("SELECT * FROM people").dicts()
"""

from torpor.awaiting import AsyncClient, AsyncDatabase, AsyncStream, AsyncTransaction
from torpor.blocking import Client, Database, Stream, Transaction
from torpor.errors import (
    AlreadyCommitted,
    Conflict,
    Forbidden,
    LimitExceeded,
    MayHaveCommitted,
    NoSuchDatabase,
    Problem,
    Refused,
    ServerFailed,
    SQLError,
    SQLRefused,
    Timeout,
    TooLarge,
    TorporError,
    Unauthorized,
    Unavailable,
    Unreachable,
)
from torpor.values import Rows, Schema, Settings, Table, Value, Written

__all__ = [
    "AlreadyCommitted",
    "AsyncClient",
    "AsyncDatabase",
    "AsyncStream",
    "AsyncTransaction",
    "Client",
    "Conflict",
    "Database",
    "Forbidden",
    "LimitExceeded",
    "MayHaveCommitted",
    "NoSuchDatabase",
    "Problem",
    "Refused",
    "Rows",
    "SQLError",
    "SQLRefused",
    "Schema",
    "ServerFailed",
    "Settings",
    "Stream",
    "Table",
    "Timeout",
    "TooLarge",
    "TorporError",
    "Transaction",
    "Unauthorized",
    "Unavailable",
    "Unreachable",
    "Value",
    "Written",
]
