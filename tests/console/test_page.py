"""The console in a real Chromium, served by a real node with 5,000 databases (R67)."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio
from playwright.sync_api import Page, expect, sync_playwright

from runtime.spawned_cluster import node_rpc
from tests.console.console_world import TABLE, add_sleepers, program, until_metrics
from tests.node.node_world import APP, World, world

SLEEPERS = 5000
USERS = f"{APP}/users"
TIMEOUT_MS = 90_000


def on_a_phone_in_the_dark_without_the_key(page: Page, url: str) -> None:
    page.set_viewport_size({"width": 360, "height": 740})
    page.emulate_media(color_scheme="dark")
    page.goto(url)
    expect(page.locator("#total")).to_have_text("5,001")
    expect(page.locator("#map i")).to_have_count(SLEEPERS + 1)
    expect(page.locator("body")).to_have_css("background-color", "rgb(15, 17, 27)")
    assert page.evaluate("document.documentElement.scrollWidth") == 360
    page.locator("#map i[title='old/d4321']").click()
    expect(page.locator("#name")).to_have_text("old/d4321")
    expect(page.locator("#detail .danger")).to_be_disabled()
    assert page.evaluate("database.scrollWidth <= database.clientWidth")
    page.goto(f"{url}/?prefix=old/d43&limit=100")
    expect(page.locator("#map i")).to_have_count(100)
    expect(page.locator("#total")).to_have_text("5,001")
    page.get_by_text("Next page").click()
    expect(page.locator("#map i")).to_have_count(11)
    expect(page.get_by_text("Next page")).to_be_hidden()
    page.goto(f"{url}/#<img src=x>")
    expect(page.locator("#detail")).to_have_text("There is no such database.")


def by_keyboard_with_the_key(page: Page, link: str) -> None:
    def press(label: str) -> None:
        page.keyboard.press("Tab")
        expect(page.locator(":focus")).to_have_text(label)
        page.keyboard.press("Enter")

    page.goto(link)
    expect(page.locator("#verdict")).to_have_text("All is well")
    assert "key" not in page.url
    page.keyboard.type("/users")
    expect(page.locator("#search")).to_have_value("users")
    page.keyboard.press("Tab")
    expect(page.locator("#search")).not_to_be_focused()
    page.keyboard.type("/\n")
    state = page.locator("#detail > .badge")
    expect(state).to_be_visible()
    press("Wake")
    expect(page.locator("#outcome")).to_have_text(f"{USERS} is awake")
    expect(state).to_have_text("awake")
    press("Sleep")
    expect(state).to_have_text("asleep")
    expect(page.locator("#detail ol")).to_contain_text("all stopped cleanly")
    press("Drop")
    page.keyboard.type(USERS[:-1])
    expect(page.locator("#yes")).to_be_disabled()
    page.keyboard.type(USERS[-1] + "\n")
    expect(page.locator("#detail")).to_have_text("There is no such database.")
    page.keyboard.press("Escape")
    expect(page.get_by_text("No database matches.")).to_be_visible()


def look(w: World, console: dict[str, str]) -> None:
    expect.set_options(timeout=TIMEOUT_MS)
    faults: list[object] = []
    with sync_playwright() as driver:
        browser = driver.chromium.launch(executable_path=program("chromium"))

        def new_page() -> Page:
            page = browser.new_page()
            page.set_default_timeout(TIMEOUT_MS)
            page.on("pageerror", lambda error: faults.append(error))  # noqa: PLW0108 (it takes no builtin)
            page.on("console", lambda line: "Policy" in line.text and faults.append(line.text))
            return page

        with new_page() as page:
            on_a_phone_in_the_dark_without_the_key(page, console["url"])
        with new_page() as page:
            by_keyboard_with_the_key(page, console["link"])
            page.evaluate("location.hash = 'old/d1'")
            expect(page.locator("#detail > .badge")).to_be_visible()
            trio.from_thread.run(w.node.stop)
            expect(page.locator("#detail")).to_have_text("The node does not answer.")
            expect(page.locator("#verdict")).to_contain_text("What you see is old")
        browser.close()
    assert faults == []


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.tools
@pytest.mark.long
async def test_R62_R67_five_thousand_databases_on_a_phone_and_by_keyboard(tmp_path: Path) -> None:
    async with world(tmp_path, hibernation_timeout="1h") as w:
        series = len((await until_metrics(w)).samples)
        await w.execute("users", TABLE)
        await add_sleepers(w, SLEEPERS)
        metrics = await until_metrics(w)
        assert (metrics("databases"), len(metrics.samples)) == (SLEEPERS + 1, series)
        await trio.to_thread.run_sync(look, w, await node_rpc(w.node, "console"))
