from __future__ import annotations

from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser

from tests.console.browser import chromium
from tests.console.site import SHOP, Site
from tests.launcher import blocking_cluster


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with chromium() as it:
        yield it


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """One node, on which the database ``shop`` hibernates."""
    with blocking_cluster(
        tmp_path_factory.mktemp("console"), 1, hibernation_timeout="1h"
    ) as shared:
        it = Site(shared)
        it.execute("shop", SHOP)
        it.hibernate("shop")
        yield it
