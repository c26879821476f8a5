"""Takes the picture of the console that the README and the guide show (``make screenshot``).

It starts three real nodes, fills a tenant's database, and browses it while it hibernates.
"""

from __future__ import annotations

import json
import random
import tempfile
from pathlib import Path
from typing import Final

import trio
from playwright.sync_api import expect, sync_playwright

from runtime.cli.spawned.cluster import node_rpc
from tests.console.browser import add_filter
from tests.console.console_world import program
from tests.launcher import APP, cluster
from tests.waits import until_asleep

PICTURE: Final = Path(__file__).parents[2] / "specs" / "guide" / "console.png"
SCHEMA: Final = """
CREATE TABLE customers (
  id INTEGER PRIMARY KEY, name TEXT NOT NULL, email TEXT NOT NULL UNIQUE, plan TEXT DEFAULT 'free',
  balance REAL, country TEXT, created_at TEXT
);
CREATE TABLE products (id INTEGER PRIMARY KEY, title TEXT NOT NULL, cents INTEGER, image BLOB);
CREATE TABLE orders (id INTEGER PRIMARY KEY, customer_id INTEGER REFERENCES customers, status TEXT);
CREATE TABLE order_items (order_id REFERENCES orders, product_id REFERENCES products, amount INT);
CREATE TABLE invoices (id INTEGER PRIMARY KEY, order_id REFERENCES orders, paid_at TEXT);
CREATE VIEW open_orders AS SELECT * FROM orders WHERE status = 'open'"""
FILL: Final = """
INSERT INTO customers SELECT key + 1, value ->> 0, value ->> 1, value ->> 2, value ->> 3, value ->> 4,
  datetime('2026-01-05', (key * 7919) || ' seconds') FROM json_each(?)"""
FIRST: Final = [
    "Ada",
    "Bruno",
    "Chen",
    "Dalia",
    "Emil",
    "Farah",
    "Goran",
    "Hana",
    "Ines",
    "Jonas",
    "Keiko",
    "Luca",
    "Mira",
    "Noor",
]
LAST: Final = [
    "Almeida",
    "Berg",
    "Costa",
    "Dubois",
    "Eze",
    "Fischer",
    "Haddad",
    "Ito",
    "Kowalski",
    "Novak",
    "Okafor",
    "Rao",
]


def customers() -> str:
    pick, rows = random.Random(1), list[list[object]]()
    for number in range(2480):
        first, last = pick.choice(FIRST), pick.choice(LAST)
        plan, balance = pick.choice(("free", "team", "pro")), pick.randrange(90_000) / 100
        country = pick.choice(("DE", "US", "JP", "BR", "NG", "FR", None))
        rows.append(
            [f"{first} {last}", f"{first.lower()}{number}@example.org", plan, balance, country]
        )
    return json.dumps(rows)


def photograph(gateway: str, key: str) -> None:
    with sync_playwright() as driver:
        browser = driver.chromium.launch(executable_path=program("chromium"))
        page = browser.new_page(viewport={"width": 1440, "height": 734}, device_scale_factor=1.5)
        page.goto(f"{gateway}/console/#key={key}")
        page.get_by_role("link", name=f"{APP}/acme").click()
        add_filter(page, 4, "is not", "free")
        page.get_by_role("columnheader", name="created_at").click()
        expect(page.locator(".pager")).to_contain_text("of 1,6")
        expect(page.locator(".grid")).to_have_attribute("aria-busy", "false")
        expect(page.locator(".top")).to_contain_text("Hibernating")
        page.evaluate("document.activeElement.blur()")
        page.screenshot(path=PICTURE)
        browser.close()


async def main(directory: Path) -> None:
    async with cluster(directory) as nodes:
        await nodes[0].execute("acme", SCHEMA)
        await nodes[0].execute("acme", FILL, [customers()])
        await node_rpc(nodes[0], "sleep", all=True)
        await until_asleep(nodes, "acme", sealed=True)
        key = (await node_rpc(nodes[0], "key create", scope="operator"))["key"]
        await trio.to_thread.run_sync(photograph, nodes[0].gateway, key)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as place:
        trio.run(main, Path(place))
