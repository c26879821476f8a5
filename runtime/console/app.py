"""What the console's address answers, and to whom (R62, R64, R67).

Whoever reaches it sees names, sizes and decisions, never rows. These rules hold (F201):

- A button needs the console's key. The key of an application is not enough, since a button may
  concern other applications.
- That key is accepted only from this machine, so nobody gets used to sending it in clear text.
- The page of another site learns nothing about single databases, even if its name is made to lead
  to this machine. The metrics name none, and answer under any name, as Prometheus needs it.
"""

from __future__ import annotations

import asyncio
import gzip
import hmac
import ipaddress
import re
import socket
from collections.abc import Mapping
from operator import itemgetter
from pathlib import Path
from typing import Any, Final, Literal
from urllib.parse import urlsplit

import msgspec
import orjson
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from runtime.console import metrics
from runtime.console.cache import Shared, request_node
from runtime.node.rpc import Rejected, Unreachable
from runtime.settings.kinds import Address

PAGE: Final = Path(__file__).with_name("page")
TOP: Final = 20
BETWEEN_S: Final = 0.05
"""The node rests for so long after each question about a single database."""
WAITING: Final = 16
"""So many of these questions may wait. More would use up the connections, which Prometheus needs
too, and would keep the node busy long after their clients have left (F251)."""
_TYPES: Final = {
    ".html": "text/html",
    ".css": "text/css",
    ".js": "text/javascript",
    ".svg": "image/svg+xml",
}
_HEADERS: Final = {"Content-Security-Policy": "default-src 'self'; frame-ancestors 'none'"}


class Order(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """A button was pressed. The fields are those of :mod:`runtime.operations`."""

    do: Literal["sleep", "wake", "drop", "decommission"]
    app: str = ""
    name: str = ""
    incarnation: str = ""
    peer: str = ""
    undo: bool = False


class Console:
    """``key``: for the buttons. ``host``: how other machines reach this one."""

    def __init__(self, data_dir: Path, key: str, host: str) -> None:
        self._data_dir = data_dir
        self._key = key
        self._hosts = {"localhost", host.lower(), socket.gethostname().lower()}
        self._files = {f"/{one.name}": one for one in PAGE.iterdir()} | {"/": PAGE / "index.html"}
        self._metrics = Shared(self._make_metrics)
        self._cluster = Shared(self._make_cluster)
        self._one_database = asyncio.Lock()
        self._places = asyncio.Semaphore(WAITING)

    def application(self) -> Starlette:
        return Starlette(
            routes=[
                Route("/metrics", self.metrics),
                Route("/api/cluster", self.cluster),
                Route("/api/top", self.top),
                Route("/api/databases/{app}/{name}", self.database),
                Route("/api/orders", self.order, methods=["POST"]),
                *(Route(path, self.file) for path in self._files),
            ],
            exception_handlers=dict.fromkeys((HTTPException, Rejected, Unreachable), _failure),
        )

    async def file(self, request: Request) -> Response:
        path = self._files[request.scope["path"].rstrip()]
        return Response(path.read_bytes(), headers=_HEADERS, media_type=_TYPES[path.suffix])

    async def metrics(self, _request: Request) -> Response:
        return Response(await self._metrics.get(), media_type=metrics.CONTENT_TYPE)

    async def _make_metrics(self) -> bytes:
        return metrics.exposition(await request_node(self._data_dir, "figures"))

    async def cluster(self, request: Request) -> Response:
        """``prefix``, ``cursor`` and ``limit`` choose a page of ``databases``, by APP/NAME.
        Without them it has all. The other members always describe the whole cluster."""
        self._check_host(request)
        cluster, packed = await self._cluster.get()
        if request.query_params:
            return _json(cluster | _page(cluster["databases"], request.query_params))
        if "gzip" not in request.headers.get("accept-encoding", ""):
            return _json(cluster)
        return Response(packed, headers={"Content-Encoding": "gzip"}, media_type="application/json")

    async def _make_cluster(self) -> tuple[dict[str, Any], bytes]:
        cluster, rows, problems = await asyncio.gather(
            *(request_node(self._data_dir, do) for do in ("overview", "uses", "problems"))
        )
        status = await request_node(self._data_dir, "status")
        cluster |= {"databases": rows, "totals": _totals(rows), "problems": problems}
        cluster["machines"] = [
            peer | cluster["machines"].get(peer["peer"], {})
            for peer in sorted(status["peers"], key=itemgetter("name"))
        ]
        cluster["version"] = status["version"]
        return cluster, gzip.compress(orjson.dumps(cluster), 1)

    async def top(self, request: Request) -> Response:
        self._check_host(request)
        by = request.query_params.get("by", "queries")
        if by not in ("size", "queries", "wakes", "last_used"):
            raise HTTPException(400, "by is one of size, queries, wakes, last_used")
        cluster, _ = await self._cluster.get()
        return _json(sorted(cluster["databases"], key=lambda row: -(row[by] or 0))[:TOP])

    async def database(self, request: Request) -> Response:
        self._check_host(request)
        which = request.path_params | {"incarnation": request.query_params.get("incarnation", "")}
        if self._places.locked():
            raise HTTPException(
                429, "too many requests for single databases: try again in a moment"
            )
        async with self._places, self._one_database:
            try:
                return _json(await request_node(self._data_dir, "replicas", **which))
            except Rejected as refused:
                raise HTTPException(404, str(refused)) from None
            finally:
                await asyncio.sleep(BETWEEN_S)

    async def order(self, request: Request) -> Response:
        if request.client is None or not Address(*request.client).local:
            raise HTTPException(403, "buttons work only from the node's machine: use an SSH tunnel")
        given = request.headers.get("authorization", "")
        if not hmac.compare_digest(given.encode(), f"Bearer {self._key}".encode()):
            raise HTTPException(401, "this needs the link that `torpor console` prints on the node")
        try:
            order = msgspec.json.decode(await request.body(), type=Order)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise HTTPException(400, f"the order is not understood: {error}") from None
        return _json(await request_node(self._data_dir, **msgspec.to_builtins(order)))

    def _check_host(self, request: Request) -> None:
        """Starlette's own ``url`` takes our address in place of a name that it cannot read."""
        try:
            host = urlsplit(f"//{request.headers.get('host', '')}").hostname or ""
            if host not in self._hosts:
                ipaddress.ip_address(host)
        except ValueError:
            raise HTTPException(403, "open the console by the address of its machine") from None


def _totals(rows: list[dict[str, Any]]) -> dict[str, int]:
    sizes = [row["size"] or 0 for row in rows]
    return {
        "databases": len(rows),
        "apps": len({row["database"].partition("/")[0] for row in rows}),
        "stored": sum(sizes),
        "largest": max(sizes, default=0),
        "awake": sum(row["phase"] == "active" for row in rows),
        "unavailable": sum(row["health"] == "unavailable" for row in rows),
    }


def _page(rows: list[dict[str, Any]], given: Mapping[str, str]) -> dict[str, Any]:
    """The limit counts names, so the databases of a split name share a page."""
    prefix, cursor, limit = given.get("prefix", ""), given.get("cursor", ""), given.get("limit")
    if limit is not None and not re.fullmatch(r"[1-9][0-9]{0,17}", limit):
        raise HTTPException(400, "limit is a whole number, at least 1")
    if cursor and "/" not in cursor:
        raise HTTPException(400, "cursor names no application: write it as APP/NAME")
    rows = [row for row in rows if row["database"].startswith(prefix) and row["database"] > cursor]
    names = list(dict.fromkeys(row["database"] for row in rows))
    if limit is None or len(names) <= int(limit):
        return {"databases": rows}
    last = names[int(limit) - 1]
    return {"databases": [row for row in rows if row["database"] <= last], "next_cursor": last}


def _json(value: object, status: int = 200) -> Response:
    return Response(orjson.dumps(value), status, media_type="application/json")


async def _failure(_request: Request, error: Exception) -> Response:
    if isinstance(error, HTTPException):
        return _json({"detail": error.detail}, error.status_code)
    return _json({"detail": str(error)}, 409 if isinstance(error, Rejected) else 503)
