"""An invoicing service that gives each of its customers a database.

    python tenants.py [HOW_MANY]

It needs TORPOR_URL and TORPOR_KEY as ``torpor up`` prints them, and ``torpor`` on PATH. Each step
can be repeated, so if the program is interrupted, run it again.
"""

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from torpor import Client, Database, Unavailable

APP = os.environ.get("TORPOR_APP", "myapp")
AMOUNTS = (1900, 4900, 9900)
MIGRATIONS = {
    1: """CREATE TABLE invoices (
            number INTEGER PRIMARY KEY,
            cents INTEGER NOT NULL,
            written TEXT DEFAULT CURRENT_TIMESTAMP)""",
    2: "ALTER TABLE invoices ADD COLUMN currency TEXT NOT NULL DEFAULT 'EUR'",
}


def migrate(version: int) -> None:
    """Push the migrations through this one to all tenants, and to those that sign up later."""
    with tempfile.TemporaryDirectory() as folder:
        for number in range(1, version + 1):
            Path(folder, f"{number}.sql").write_text(MIGRATIONS[number])
        torpor("migrate", "push", folder, "--match", f"{APP}/tenant-*", "--eager")


def sign_up(tenant: Database) -> None:
    """The first write creates the database, with its tables."""
    invoice = "INSERT OR IGNORE INTO invoices (number, cents) VALUES (?, ?)"
    tenant.transaction([(invoice, row) for row in enumerate(AMOUNTS, 1)], idempotency_key=True)


def revenue(tenant: Database) -> int:
    """A hibernating database answers this without waking."""
    return tenant.query(
        "SELECT sum(cents) FROM invoices WHERE currency = 'EUR'", wake=False
    ).scalar()


def for_each(tenants: list[Database], work: Callable[[Database], object]) -> list:
    """A few at a time. Retries with a backoff while the cluster is overloaded."""

    def with_retries(tenant: Database) -> object:
        for pause in (1, 2, 4, 8):
            try:
                return work(tenant)
            except Unavailable as error:
                print(f"{tenant.name} has to wait: {error}", file=sys.stderr)
                time.sleep(pause)
        return work(tenant)

    with ThreadPoolExecutor(4) as several:
        return list(several.map(with_retries, tenants))


def torpor(*arguments: str) -> None:
    subprocess.run(["torpor", *arguments], check=True)


def main(count: int) -> None:
    url, key = os.environ["TORPOR_URL"], os.environ["TORPOR_KEY"]
    with Client(APP, [url], key) as client:
        tenants = [client.database(f"tenant-{number}") for number in range(1, count + 1)]
        if not any(name.startswith("tenant-") for name in client.list()):
            migrate(1)
        for_each(tenants, sign_up)
        print(f"{count} tenants have signed up, and written their invoices")

        migrate(2)
        print("all of them have the new column")

        torpor("drop", f"{APP}/tenant-{count}", "--yes")
        with tempfile.TemporaryDirectory() as directory:
            torpor("export", f"{APP}/tenant-1", f"{directory}/copy.sqlite")
            torpor("import", f"{directory}/copy.sqlite", f"{APP}/staging", "--replace")
        print(f"staging has {revenue(client.database('staging'))} cents")

        left = [client.database(name) for name in client.list() if name.startswith("tenant-")]
        print(f"{len(left)} tenants have {sum(for_each(left, revenue))} cents")


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else 500)
