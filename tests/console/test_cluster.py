"""The console as it is deployed: on three nodes with TLS and an S3 bucket, and with long names."""

from __future__ import annotations

import itertools
import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, expect

from tests.cluster.actions import die
from tests.console.browser import (
    console,
    expect_column,
    labelled,
    open_row,
    press,
    run,
    submit,
    visit,
    write,
)
from tests.console.site import Site
from tests.gateway.tls_world import Authority
from tests.launcher import APP, blocking, blocking_cluster
from tests.node.history.bucket.seaweed import seaweed
from tests.waits import until_named

pytestmark = [pytest.mark.real, pytest.mark.tools, pytest.mark.long]

TENANT = "t-the-international-brotherhood-of-long-tenant-names-2027"
TABLE = "customer_subscription_invoice_line_item_adjustments_archived_before_the_merger"
OVERFLOWING = """() => {
  const boxes = [...document.querySelectorAll("html, main, dialog, .scroll, .toolbar, .top")];
  const texts = document.createTreeWalker(document.querySelector("main"), NodeFilter.SHOW_TEXT);
  const narrow = [];
  while (texts.nextNode()) {
    const range = new Range();
    range.selectNode(texts.currentNode);
    const { width, height } = range.getBoundingClientRect();
    if (width < 70 && height > 50) narrow.push(texts.currentNode.parentElement);
  }
  return [
    ...boxes.filter((box) => box.scrollWidth > box.clientWidth + 1),
    ...narrow,
  ].map((element) => element.outerHTML.slice(0, 150));
}"""
"""Finds the boxes whose buttons may be out of view, and the columns that are too narrow to read."""


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    directory = tmp_path_factory.mktemp("console")
    certificate, key = Authority().pair(host="127.0.0.1").write(directory)
    secret = directory / "secret"
    secret.touch(0o600)
    secret.write_text("ab" * 32)
    with seaweed(tmp_path_factory.mktemp("s3")) as server, pytest.MonkeyPatch.context() as patch:
        for name, value in server.environment.items():
            patch.setenv(name, value)
        with blocking_cluster(
            directory,
            hibernation_timeout="1h",
            gateway={"tls_certificate": str(certificate), "tls_key": str(key)},
            history={
                "url": f"{server.url}/console",
                "secret_file": str(secret),
                "test_every": "5s",
            },
        ) as nodes:
            blocking(until_named, nodes[0], "node0", "node1", "node2")
            yield Site(nodes)


def expect_fit(page: Page, name: str) -> None:
    """Check a page's layout. With TORPOR_SCREENSHOTS=FOLDER, also save its pictures there."""
    folder = os.environ.get("TORPOR_SCREENSHOTS")
    for width, scheme in itertools.product((1024, 1280, 1440), ("light", "dark")):
        page.set_viewport_size({"width": width, "height": 768})
        if folder and width != 1280:
            page.emulate_media(color_scheme=scheme)
            page.screenshot(path=Path(folder, f"{name}-{width}-{scheme}.png"))
        assert page.evaluate(OVERFLOWING) == [], (name, width)


def test_R67_every_page_fits_from_1024_px_on_and_warns_of_a_dead_node(
    browser: Browser, site: Site
) -> None:
    schema = (
        f"CREATE TABLE IF NOT EXISTS {TABLE} (id INTEGER PRIMARY KEY, {TABLE}_note TEXT, cents INT)"
    )
    site.execute(TENANT, f"{schema}; INSERT INTO {TABLE} VALUES (1, 'old', 5), (2, 'old', NULL)")
    site.execute(f"{TENANT}-x", schema)
    site.rpc("drop", app=APP, name=f"{TENANT}-x")
    site.rpc("key create", scope="read", app=APP, name="k" * 63, databases=TENANT, expires=2**32)
    site.rpc("bookmark", app=APP, database=TENANT, name="before-the-merger-of-all-invoice-tables")
    admin = site.key("admin")
    with (
        console(browser, site.url, site.key("operator"), ignore_https_errors=True) as page,
        console(browser, site.cluster[1].gateway, admin, ignore_https_errors=True) as other,
    ):

        def open_page(name: str, loaded: str) -> None:
            page.locator(".side").get_by_role("link", name=name, exact=True).click()
            expect(page.locator(loaded).first).to_be_visible()
            expect_fit(page, name)

        page.get_by_role("link", name="Query all").click()
        write(page, "SQL", f"SELECT * FROM {TABLE}")
        press(page, "Run")
        labelled(page, "Total").click()
        expect_fit(page, "Query all")
        index = f"CREATE UNIQUE INDEX u ON {TABLE} (cents IS NULL OR cents)"
        site.push("t-*", {f"0001_{TABLE}.sql": f"{schema}; {index};"})

        visit(other, f"/db/{APP}/{TENANT}/tables")
        open_row(other, "5", "Edit")
        write(other, "cents", "1.5")
        expect_fit(other, "Edit")
        submit(other, "Save")

        open_page("Databases", "table[aria-label='Dropped databases']")
        page.get_by_role("link", name=TENANT).click()
        expect_column(page, 3, [1.5, "NULL"])
        press(page, "Filter")
        expect_fit(page, "Tables")
        page.get_by_role("link", name="Structure").click()
        expect(page.locator(".code")).to_be_visible()
        expect_fit(page, "Structure")
        page.get_by_role("link", name="SQL editor").click()
        run(page, f"SELECT 1; SELECT * FROM {TABLE}")
        open_page("SQL editor", ".grid td")
        open_page("History", "table[aria-label=Writes]")
        page.get_by_role("button", name="Review", exact=True).first.click()
        expect(page.get_by_role("table", name="Changed rows")).to_be_visible()
        expect_fit(page, "Review")
        press(page, "Cancel")
        open_page("Statements", "table[aria-label=Statements]")
        open_page("Connect", ".code")
        open_page("Details", "table[aria-label=Replicas]")
        open_page("Top", "table[aria-label=Statements]")
        open_page("Migrations", "table[aria-label=Failures]")
        open_page("API keys", "table[aria-label=Keys]")

        site.hibernate(TENANT)
        page.get_by_role("link", name="Nodes", exact=True).click()
        for text in ("s3://backups/console", "3 of 3", "Passed"):
            expect(page.locator(".stats")).to_contain_text(text)
        blocking(die, site.cluster[2])
        expect(other.get_by_role("alert")).to_contain_text("1 node down")
        expect(page.get_by_role("button", name="Retire node2")).to_be_visible()
        open_page("Nodes", ".chart")
