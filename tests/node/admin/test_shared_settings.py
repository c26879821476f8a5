"""The status names the settings that differ between the nodes, unless they may."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import trio
from attrs import evolve

from runtime.cli.spawned.cluster import node_rpc
from runtime.common.settings.load import load
from runtime.common.trust.credentials import Issuer
from runtime.node.admin import shared_settings
from runtime.node.history.bucket.encryption import Secret
from tests.launcher import cluster, event


def values(*changes: str, key: bytes = b"k" * 32, audience: str = "shop") -> dict[str, str]:
    issuer = Issuer("HS256", key, audience, "app")
    return shared_settings.values(load(None, changes), [issuer], Secret(key))


def summaries(**reported: dict[str, str]) -> list[str]:
    return [finding.summary for finding in shared_settings.differences(reported)]


def test_difference_is_named_with_its_nodes_and_values() -> None:
    other = values("database.create=explicit", "gateway.query_timeout=5s")
    assert summaries(a=values(), b=other, c=values()) == [
        "database.create differs between the nodes: write on a, c; explicit on b",
        "gateway.query_timeout differs between the nodes: 30s on a, c; 5s on b",
    ]


def test_settings_of_one_node_may_differ() -> None:
    other = values("database.max_databases=1", "discovery.health_check_interval=2s")
    assert summaries(a=values(), b=other) == []


def test_keys_are_compared_but_not_shown() -> None:
    other = values(key=b"x" * 32)
    assert summaries(a=values(), b=other) == [
        f"{key} differs between the nodes: one value on a; another on b"
        for key in ("history.secret_file", "security.jwt")
    ]
    assert "xxxx" not in str(other)
    assert len(summaries(a=values(), b=values(audience="other"))) == 1


@pytest.mark.parametrize(
    "change", [{"application": "other"}, {"max_scope": "admin"}, {"allow_patterns": True}], ids=str
)
def test_issuer_that_may_grant_more_on_one_node_differs(change: dict[str, Any]) -> None:
    issuer = Issuer("HS256", b"k" * 32, "shop", "app")
    usual = shared_settings.values(load(None, ()), [issuer], None)
    changed = shared_settings.values(load(None, ()), [evolve(issuer, **change)], None)
    assert len(summaries(a=usual, b=changed)) == 1


def test_issuer_is_compared_without_fetched_keys() -> None:
    before, after = (
        Issuer("ES256", key, "shop", "app", jwks_url="https://h/k") for key in (b"", b"k")
    )
    settings = load(None, ())
    assert shared_settings.values(settings, [before], None) == shared_settings.values(
        settings, [after], None
    )


def test_setting_that_a_release_does_not_know_is_no_difference() -> None:
    older = values()
    del older["database.create"]
    assert summaries(a=older, b=values("database.create=explicit"), c={"later": "1"}) == []


@pytest.mark.real
@pytest.mark.long
async def test_rolling_change_of_settings_fails_nothing_and_is_named(tmp_path: Path) -> None:
    async with cluster(tmp_path, discovery={"health_check_interval": "10s"}) as nodes:
        changed = nodes[2]
        assert await changed.stop() == 0
        changed.configure(discovery={"health_check_interval": "1s"}, gateway={"max_rows": 7})
        await changed.start()
        with trio.fail_after(60):
            while not (await node_rpc(changed, "node check"))["safe"]:  # noqa: ASYNC110
                await trio.sleep(0.2)
        # The creations outlast three of this node's intervals, but not one of the others'.
        for number in range(5):
            await trio.sleep(1)
            await changed.execute(f"new{number}", "CREATE TABLE t (n)")
        problems = await node_rpc(changed, "problems")
        (text,) = [row["text"] for row in problems if row["kind"] == "settings-differ"]
        assert text.startswith("gateway.max_rows differs between the nodes: ")
        assert "7 on node2" in text
        assert not {"node-down", "no-majority"} & {row["kind"] for row in problems}
        assert not any(node.count(event("node unhealthy")) for node in nodes)
