"""A real Chromium for the console's tests."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from typing import Any

from playwright.sync_api import Browser, Page, expect, sync_playwright

from tests.console.console_world import program

TIMEOUT_MS = 90_000


@contextmanager
def chromium() -> Generator[Browser]:
    expect.set_options(timeout=TIMEOUT_MS)
    with (
        sync_playwright() as driver,
        driver.chromium.launch(executable_path=program("chromium")) as it,
    ):
        yield it


@contextmanager
def console(browser: Browser, gateway: str, key: str = "", **options: Any) -> Generator[Page]:
    """A new tab, signed in if there is a ``key``. An exception in it, a violation of its policy or
    a request to another site fails the test."""
    faults: list[object] = []
    with browser.new_page(**options) as page:
        page.set_default_timeout(TIMEOUT_MS)
        page.on("pageerror", lambda error: faults.append(error))  # noqa: PLW0108 (it takes no builtin)
        page.on(
            "request",
            lambda request: None if request.url.startswith(gateway) else faults.append(request),
        )
        page.add_init_script(
            "addEventListener('securitypolicyviolation', (it) => reportError(it.violatedDirective))"
        )
        page.goto(f"{gateway}/console/#key={key}" if key else gateway)
        expect(page.locator(".shell" if key else ".sign-in")).to_be_visible()
        assert "key" not in page.url
        yield page
    assert not faults, faults


def visit(page: Page, address: str) -> None:
    page.evaluate("(address) => { location.hash = address }", address)


def press(page: Page, name: str) -> None:
    """Click a button, in the dialog if one is open."""
    within = page.locator("dialog") if page.locator("dialog[open]").count() else page
    within.get_by_role("button", name=name, exact=True).click()


def tab_to(page: Page, selector: str) -> None:
    """Move the focus to an element with nothing but Tab."""
    target = page.locator(selector)
    expect(target).to_be_visible()
    for _ in range(100):
        if target.evaluate("(it) => it.matches(':focus')"):
            return
        page.keyboard.press("Tab")
    raise AssertionError(f"Tab does not reach {selector}")


def expect_column(page: Page, number: int, values: list[object]) -> None:
    """``number``: of the grid's column, from 1."""
    expect(page.locator(f".grid td:nth-of-type({number})")).to_have_text([*map(str, values)])
