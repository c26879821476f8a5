"""A real Chromium for the console's tests, and a person's ways to use it: the pointer and the keys."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from typing import Any

from playwright.sync_api import Browser, Locator, Page, Route, expect, sync_playwright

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


def labelled(page: Page, label: str) -> Locator:
    return page.get_by_label(label, exact=True)


def write(page: Page, label: str, text: str) -> None:
    """Click a field, and replace its text. A long or unusual text is pasted."""
    labelled(page, label).click()
    page.keyboard.press("Control+a")
    page.keyboard.press("Backspace")
    if text.isascii() and text.isprintable() and len(text) < 8:
        page.keyboard.type(text)
    elif text:
        page.keyboard.insert_text(text)


def choose(page: Page, label: str, option: str | int) -> None:
    """Open a dropdown with a click, and choose an option by its text or index with the keys."""
    dropdown = labelled(page, label)
    texts = dropdown.locator("option").all_text_contents()
    wanted = option if isinstance(option, int) else texts.index(option)
    distance = wanted - dropdown.evaluate("(it) => it.selectedIndex")
    dropdown.click()
    expect(page.locator("select:open")).to_have_count(1)
    for _ in range(abs(distance)):
        page.keyboard.press("ArrowDown" if distance > 0 else "ArrowUp")
    page.keyboard.press("Enter")
    expect(dropdown).to_have_js_property("selectedIndex", wanted)


def open_row(page: Page, text: str, action: str) -> None:
    """Open the row that has a cell with this text, and press Edit or Delete."""
    expect(page.locator(".grid")).to_have_attribute("aria-busy", "false")
    page.locator(".grid td", has_text=text).first.dblclick()
    press(page, action)
    expect(page.locator("dialog form")).to_be_visible()


def submit(page: Page, verb: str) -> None:
    """Press the button of a dialog, which has to succeed."""
    press(page, verb)
    expect(page.locator("dialog")).to_have_count(0)


def add_filter(page: Page, column: int, operator: str, value: str, kind: str = "") -> None:
    press(page, "Filter")
    choose(page, "Column", column - 1)
    choose(page, "Operator", operator)
    write(page, "Value", value)
    if kind:
        choose(page, "Type of Value", kind)
    press(page, "Apply")


def enter(page: Page, sql: str) -> None:
    # Chromium would give a text that replaces a coloured one an inline style, and then block that.
    page.get_by_role("textbox", name="SQL").press("Control+a")
    page.keyboard.press("Backspace")
    page.keyboard.insert_text(sql)


def run(page: Page, sql: str) -> None:
    enter(page, sql)
    page.keyboard.press("Control+Enter")


def lose_response(page: Page, path: str) -> None:
    """Let the next request for a path reach the gateway, and cut the connection afterwards."""

    def cut(route: Route) -> None:
        assert route.fetch().ok
        route.abort("connectionreset")

    page.route(f"**/v1/{path}", cut, times=1)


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
