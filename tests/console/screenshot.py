"""Takes the picture of the console that the README and the guide show (``make screenshot``).

It starts three real nodes, creates some databases, and lets most of them hibernate.
"""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import Final

import trio
from playwright.sync_api import expect, sync_playwright

from runtime.spawned_cluster import node_rpc
from tests.cluster.cluster_world import cluster
from tests.console.console_world import TABLE, program

PICTURE: Final = Path(__file__).parents[2] / "specs" / "guide" / "console.png"
DATABASES: Final = 20


def photograph(link: str) -> None:
    with sync_playwright() as driver:
        browser = driver.chromium.launch(executable_path=program("chromium"))
        page = browser.new_page(viewport={"width": 1200, "height": 600})
        page.goto(link)
        expect(page.locator("#map i")).to_have_count(DATABASES, timeout=60_000)
        page.wait_for_timeout(6000)  # for the other nodes' counters, and the animations
        page.screenshot(path=PICTURE, full_page=True)
        browser.close()


async def main(directory: Path) -> None:
    names = [{"node": {"name": f"db{number}"}} for number in (1, 2, 3)]
    async with cluster(directory, hibernation_timeout="3s", each=names) as nodes:
        for number in range(DATABASES):
            await nodes[number % 3].execute(f"tenant-{number}", TABLE)

        async def keep_busy(number: int) -> None:
            while True:
                await nodes[number % 3].execute(f"tenant-{number}", "INSERT INTO t VALUES (1)")
                await trio.sleep(0.5)

        async with trio.open_nursery() as clients:
            for number in (2, 7, 15):
                clients.start_soon(keep_busy, number)
            await trio.sleep(10)
            link = (await node_rpc(nodes[0], "console"))["link"]
            await trio.to_thread.run_sync(photograph, link)
            clients.cancel_scope.cancel()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as place:
        trio.run(main, Path(place))
