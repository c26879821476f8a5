"""Downloads the dump of a database from a libSQL server: Turso, sqld, or another Torpor."""

from __future__ import annotations

import re
import ssl
from pathlib import Path
from typing import Final
from urllib.parse import parse_qs, urlsplit

import httpx
from attrs import field, frozen

from torpor.cli.errors import Failed
from torpor.cli.progress import progress
from torpor.cli.target import LATE_S

_SCHEMES: Final = {
    "libsql": "https",
    "https": "https",
    "wss": "https",
    "http": "http",
    "ws": "http",
}
_URL: Final = re.compile(rf"({'|'.join(_SCHEMES)})://")
_TIMEOUT: Final = httpx.Timeout(LATE_S, connect=30)
_QUERY: Final = {"preserve_row_ids": "true"}
"""The query parameters for a dump. Without ``preserve_row_ids``, sqld renumbers the rows, and a
full-text index with external content then points to the wrong ones."""


def is_url(source: str) -> bool:
    return _URL.match(source) is not None


@frozen
class Remote:
    """A database on a libSQL server."""

    url: str
    """The database's HTTP URL. It contains no credentials, so messages may show it."""
    token: str | None = field(repr=False)

    @classmethod
    def of(cls, url: str, token: str | None) -> Remote:
        """Parse a URL as libSQL's clients do, including its parameters ``authToken`` and ``tls``.
        An ``authToken`` takes precedence over ``token``. Raises :class:`Failed`."""
        try:
            parts = urlsplit(url)
        except ValueError as error:
            raise Failed(f"SOURCE is not a valid URL: {error}") from None
        if "@" in parts.netloc:
            raise Failed("the URL has a user name or a password: give a token with --token instead")
        parameters = {name: values[-1] for name, values in parse_qs(parts.query).items()}
        without_tls = parts.scheme == "libsql" and parameters.get("tls") == "0"
        scheme = "http" if without_tls else _SCHEMES[parts.scheme]
        path = parts.path.rstrip("/")
        token = parameters.get("authToken", token or "").strip()
        # Reject an invalid token here, because the HTTP library's error message would reveal it.
        if not (token.isascii() and token.isprintable()):
            raise Failed("the token has a line break or another invalid character: copy it again")
        return cls(f"{scheme}://{parts.netloc}{path}", token or None)

    def download(self, into: Path) -> None:
        """Download the database's SQL dump into a file. Raises :class:`Failed` and OSError. A
        response that ends early without an error is not detected here, but when the dump is loaded,
        because its COMMIT is missing."""
        try:
            with (
                progress(f"Downloading {self.url}", unit="bytes") as advance,
                httpx.stream(
                    "GET",
                    f"{self.url}/dump",
                    params=_QUERY,
                    headers={"authorization": f"Bearer {self.token}"} if self.token else {},
                    timeout=_TIMEOUT,
                    verify=ssl.create_default_context(),
                ) as response,
                into.open("wb") as file,
            ):
                if response.status_code != 200:
                    raise Failed(self._rejection(response))
                for piece in response.iter_bytes():
                    advance(file.write(piece))
        except (httpx.HTTPError, httpx.InvalidURL) as error:
            detail = f"the download from {self.url} has failed: {error}"
            raise Failed(f"{detail}. Nothing was imported; run the command again") from None

    def _rejection(self, response: httpx.Response) -> str:
        body = next(response.iter_text(200), "")
        if response.status_code in (401, 403):
            advice = "give a token of this database with --token or TORPOR_SOURCE_TOKEN"
        else:
            advice = "check that this is the URL of a libSQL database"
        return f"{self.url}/dump has responded with {response.status_code} {body!r}: {advice}"
