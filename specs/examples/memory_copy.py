"""A read-only copy of a database in memory: python memory_copy.py SQL

It needs DATABASE_URL and DATABASE_TOKEN. Reads run in Python's own ``sqlite3``, and ``sync()``
fetches the pages that have changed. No crash can leave a wrong file, because there is none.
"""

import os
import sqlite3
import sys
from contextlib import closing

import httpx

PAGE = 4096


def varint(data: bytes, at: int) -> tuple[int, int]:
    """Return the integer at this offset, and the offset after it."""
    value = shift = 0
    while True:
        value |= (data[at] & 127) << shift
        shift += 7
        at += 1
        if data[at - 1] < 128:
            return value, at


class MemoryCopy:
    """The pages of a database, which speaks Turso Sync's ``pull-updates``."""

    def __init__(self) -> None:
        self.revision = b""
        self.pages = bytearray()

    def sync(self, http: httpx.Client) -> None:
        """Fetch what has changed. After an error the copy is as it was."""
        self.apply(http.post("pull-updates", content=self.request()).raise_for_status().content)

    def request(self) -> bytes:
        return b"\x1a%c%b" % (len(self.revision), self.revision)

    def apply(self, response: bytes) -> None:
        """A response has a header with the new revision and size, and a message for each page."""
        self.revision = response[3 : 3 + response[2]]
        count, _ = varint(response, 4 + len(self.revision))
        del self.pages[count * PAGE :]
        self.pages += bytes(count * PAGE - len(self.pages))
        at = 1 + response[0]
        while at < len(response):
            size, at = varint(response, at)
            index, _ = varint(response, at + 1)
            at += size
            self.pages[index * PAGE : (index + 1) * PAGE] = response[at - PAGE : at]

    def connect(self) -> sqlite3.Connection:
        """Open the pages as they are now. A later sync does not change this connection."""
        connection = sqlite3.connect(":memory:")
        connection.deserialize(self.pages[:18] + b"\1\1" + self.pages[20:])  # This ends WAL mode.
        connection.execute("PRAGMA query_only = ON")
        return connection


if __name__ == "__main__":
    authorization = {"Authorization": f"Bearer {os.environ['DATABASE_TOKEN']}"}
    copy = MemoryCopy()
    with httpx.Client(base_url=os.environ["DATABASE_URL"], headers=authorization) as http:
        copy.sync(http)
    with closing(copy.connect()) as connection:
        for row in connection.execute(sys.argv[1]):
            print(*row)
