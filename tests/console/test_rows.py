"""The forms and filters of a table store and find what they show. Plain SQLite is the oracle."""

from __future__ import annotations

import math
import sqlite3
from contextlib import closing
from typing import Any

import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st
from playwright.sync_api import Browser, Locator, Page, expect

from tests.console.browser import (
    add_filter,
    choose,
    console,
    expect_column,
    labelled,
    lose_response,
    open_row,
    press,
    submit,
    visit,
    write,
)
from tests.console.site import Site
from tests.launcher import APP

pytestmark = [pytest.mark.real, pytest.mark.tools]


def remark(page: Page, column: str) -> Locator:
    return page.locator(".value", has=labelled(page, column)).locator("small")


def test_edit_stores_the_shown_value_in_the_clicked_field(browser: Browser, site: Site) -> None:
    site.execute("edit", "CREATE TABLE a (id TEXT PRIMARY KEY, note TEXT, n INTEGER, mail, odd)")
    mail = "x" * 300 + "\r\nend"
    site.execute("edit", "INSERT INTO a VALUES ('k', 'old', 5, ?, CAST(x'61ff' AS TEXT))", mail)
    with console(browser, site.url, site.key("admin")) as page:
        visit(page, f"/db/{APP}/edit/tables")
        open_row(page, "old", "Edit")
        expect(labelled(page, "note")).to_have_value("old")
        labelled(page, "note").click()
        page.keyboard.press("End")
        page.keyboard.type(" ")
        expect(remark(page, "note")).to_contain_text("ends with white space")
        for typed, error in (
            ("", "Enter a number"),
            ("null", "not a number"),
            ("1,5", "not a number"),
            ("9223372036854775808", "does not fit into 64 bits"),
        ):
            write(page, "n", typed)
            expect(remark(page, "n")).to_contain_text(error)
            page.keyboard.press("Enter")
        write(page, "n", "1.5")
        expect(remark(page, "n")).to_contain_text("the real 1.5. That changes its type")
        labelled(page, "mail").click()
        page.keyboard.press("Control+End")
        page.keyboard.type("\n!")
        submit(page, "Save")
        stored = site.rows("edit", "SELECT id, note, n, mail, hex(odd) FROM a")
        assert stored == [["k", "old ", 1.5, f"{mail}\r\n!", "61FF"]]

        page.get_by_role("link", name="History").click()
        expect(page.locator("tbody pre").first).to_contain_text('SET "note" = ?, "n" = ?')
        expect(page.locator("tbody")).not_to_contain_text("printf")


def test_added_row_is_stored_once_and_an_ignored_one_is_reported(
    browser: Browser, site: Site
) -> None:
    site.execute(
        "add",
        """CREATE TABLE a (id INTEGER PRIMARY KEY, name TEXT UNIQUE ON CONFLICT IGNORE,
          legs INT DEFAULT 4, note TEXT DEFAULT 'none', twice AS (2 * legs))""",
    )
    with console(browser, site.url, site.key("write")) as page:
        visit(page, f"/db/{APP}/add/tables")
        press(page, "Add row")
        choose(page, "Type of note", "Text")
        lose_response(page, "database/sql")
        press(page, "Add")
        expect(page.get_by_role("alert")).to_contain_text("It may have taken effect")
        write(page, "name", "other")
        press(page, "Add")
        expect(page.get_by_role("alert")).to_contain_text("An earlier attempt with other values")
        choose(page, "Type of name", "NULL")
        submit(page, "Add")

        press(page, "Add row")
        write(page, "name", "NULL")
        submit(page, "Add")
        press(page, "Add row")
        write(page, "name", "NULL")
        press(page, "Add")
        expect(page.get_by_role("alert")).to_contain_text("No row was added")
        write(page, "name", "'7'")
        choose(page, "Type of legs", "NULL")
        submit(page, "Add")
    assert site.rows("add", "SELECT * FROM a") == [
        [1, None, 4, "", 8],
        [2, "NULL", 4, "none", 8],
        [3, "'7'", None, "none", None],
    ]


def test_row_is_changed_only_if_it_is_as_the_user_has_seen_it(browser: Browser, site: Site) -> None:
    site.execute(
        "seen",
        f"""CREATE TABLE a (k TEXT PRIMARY KEY, v TEXT COLLATE NOCASE) WITHOUT ROWID;
        INSERT INTO a SELECT printf('%.*c', 300, 'k') || (value + 100), 'v' || value
          FROM json_each('{[*range(1, 53)]}')""",
    )
    with console(browser, site.url, site.key("write")) as page:
        visit(page, f"/db/{APP}/seen/tables")
        press(page, "Next page")
        open_row(page, "v51", "Edit")
        write(page, "v", "new")
        submit(page, "Save")
        open_row(page, "v52", "Delete")
        expect(page.locator("dialog")).to_contain_text("v v52")
        site.execute("seen", "UPDATE a SET v = 'V52' WHERE v = 'v52'")
        press(page, "Delete")
        expect(page.get_by_role("alert")).to_contain_text("The row has changed meanwhile")
        press(page, "Cancel")
        expect_column(page, 2, ["new", "V52"])
        assert site.rows("seen", "SELECT substr(k, 301) FROM a WHERE v = 'new'") == [["151"]]

        for text, remaining in (("V52", "51–51 of 51"), ("new", "1–50 of 50")):
            open_row(page, text, "Delete")
            submit(page, "Delete")
            expect(page.locator(".pager")).to_have_text(remaining)
    assert site.rows("seen", "SELECT count(*) FROM a") == [[50]]


def test_edit_deletes_no_other_row_and_promises_nothing_that_a_strict_table_rejects(
    browser: Browser, site: Site
) -> None:
    site.execute(
        "strict",
        """CREATE TABLE a (mail TEXT UNIQUE ON CONFLICT REPLACE, n INT) STRICT;
        INSERT INTO a VALUES ('ada', 1), ('bo', 2)""",
    )
    with console(browser, site.url, site.key("write")) as page:
        visit(page, f"/db/{APP}/strict/tables")
        open_row(page, "bo", "Edit")
        expect(labelled(page, "Type of n").locator("option")).to_have_text(["Number", "NULL"])
        write(page, "n", "1.5")
        expect(remark(page, "n")).to_have_text("This column takes only integers.")
        write(page, "n", "3")
        write(page, "mail", "ada")
        press(page, "Save")
        expect(page.get_by_role("alert")).to_contain_text("UNIQUE")
    assert site.rows("strict", "SELECT * FROM a") == [["ada", 1], ["bo", 2]]


def test_filters_and_foreign_keys_find_their_rows(browser: Browser, site: Site) -> None:
    site.execute(
        "find",
        """CREATE TABLE customers (id INTEGER PRIMARY KEY, name TEXT);
        INSERT INTO customers VALUES (1, 'ZOË [*]'), (2, NULL), (3, 'NULL');
        CREATE TABLE places (x, y, label, PRIMARY KEY (y, x));
        INSERT INTO places VALUES (1, 'a', 'here'), (2, 'a', 'there'), (1, 'b', 'far');
        CREATE TABLE visits (who REFERENCES Customers (ID), a, b, FOREIGN KEY (a, b) REFERENCES places);
        INSERT INTO visits VALUES (3, 'a', 1)""",
    )
    with console(browser, site.url, site.key("read")) as page:
        visit(page, f"/db/{APP}/find/tables")
        for operator, typed, kind, ids in (
            ("is not", "", "NULL", [1, 3]),
            ("=", "", "NULL", [2]),
            ("=", "NULL", "", [3]),
            ("contains", "Zoë [*", "", [1]),
        ):
            expect_column(page, 1, [1, 2, 3])
            add_filter(page, 2, operator, typed, kind)
            expect_column(page, 1, ids)
            press(page, "Remove the filter")

        for parent, column, value in (("Customers", 1, 3), ("places", 3, "here")):
            page.get_by_role("link", name="visits").click()
            expect_column(page, 2, ["a"])
            page.locator(".grid td").first.dblclick()
            page.locator("dialog").get_by_role("link", name=parent).first.click()
            expect_column(page, column, [value])


COLUMNS = {"i": "INTEGER", "t": "TEXT", "r": "REAL", "n": "NUMERIC", "b": "BLOB", "u": ""}
# A text area cannot hold a carriage return, and Chromium pastes no NUL.
TEXTS = st.text(st.characters(codec="utf-8", exclude_characters="\r\0"), max_size=20)
TRICKY = st.sampled_from(
    ("NULL", "'a'", "x'00'", " 1", "1e3", "007", "1.0", "Inf", "a\nb", "\ufeff")
)
NOT_NUMBERS = st.none() | TEXTS | TRICKY | st.binary(max_size=20)
VALUES = NOT_NUMBERS | st.integers(-(2**63), 2**63 - 1) | st.floats(allow_nan=False)


def put(page: Page, column: str, value: Any) -> None:
    match value:
        case None:
            kind, text = "NULL", ""
        case bytes():
            kind, text = "Blob, in hex", value.hex()
        case str():
            kind, text = "Text", value
        case _:
            kind, text = "Number", repr(value)
    write(page, column, text)
    choose(page, f"Type of {column}", kind)


def test_random_values_of_all_types_are_stored_as_sqlite_stores_them(
    browser: Browser, site: Site
) -> None:
    definitions = ", ".join(f"{name} {declared}" for name, declared in COLUMNS.items())
    schema = f"CREATE TABLE a (id, {definitions}); INSERT INTO a (id) VALUES ('row')"
    query = f"SELECT {', '.join(f'typeof({name}), {name}' for name in COLUMNS)} FROM a"
    site.execute("random", schema)
    rows = st.fixed_dictionaries(dict.fromkeys(COLUMNS, VALUES) | {"t": NOT_NUMBERS})
    with (
        console(browser, site.url, site.key("write")) as page,
        closing(sqlite3.connect(":memory:")) as oracle,
    ):
        oracle.executescript(schema)
        visit(page, f"/db/{APP}/random/tables")

        # An example takes seconds, so there are 10, and 70 with the profile `long`.
        @settings(
            max_examples=math.isqrt(settings().max_examples),
            deadline=None,
            phases=[Phase.generate],
            suppress_health_check=[*HealthCheck],
        )
        @given(rows)
        def edit(values: dict[str, Any]) -> None:
            open_row(page, "row", "Edit")
            for column, value in values.items():
                put(page, column, value)
                oracle.execute(f"UPDATE a SET {column} = ?", (value,))
            submit(page, "Save")
            assert site.rows("random", query) == [[*oracle.execute(query).fetchone()]]

        edit()
