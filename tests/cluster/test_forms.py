"""Three real nodes become one cluster: one founds, two join with the secret and an address, and a
database lives on all three."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
import trio

from runtime.cli.spawned.cluster import node_rpc
from runtime.cli.spawned.node import sections, write_settings
from runtime.node.command import found_cluster, join_cluster
from runtime.node.network.identity import DIRECTORY, SECRET, IdentityUnusable, cluster_id, load
from runtime.node.store import FILE, Store
from tests.launcher import cluster


@pytest.mark.real
async def test_R7_R12_P60_three_nodes_form_a_cluster_and_report_replicas_that_share_a_zone(
    tmp_path: Path,
) -> None:
    zones = ("east", "east", "west")
    async with cluster(tmp_path, each=[{"node": {"zone": zone}} for zone in zones]) as nodes:
        await nodes[1].execute("users", "CREATE TABLE users AS SELECT 'ada' AS name")
        assert await nodes[2].rows("users", "SELECT name FROM users") == [{"name": "ada"}]
        status = await node_rpc(nodes[0], "status")
        shown = {peer["peer"]: peer["zone"] for peer in status["peers"]}
        assert shown == {node.peer: zone for node, zone in zip(nodes, zones, strict=True)}
        texts = [problem["text"] for problem in status["problems"]]
        assert any("(east, east, west). Add a node in" in text for text in texts)


@pytest.mark.slow
async def test_P60_R61_joining_without_the_cluster_secret_fails_with_advice_on_what_to_copy(
    tmp_path: Path,
) -> None:
    peer = "/ip4/127.0.0.1/tcp/4001/p2p/12D3KooWBtg3aaRMjxwedh83aGiUkwSxDwUZkzuJcfaqUmo7R3pq"
    settings = sections(tmp_path, {}) | {"discovery": {"bootstrap_peers": [peer]}}
    config = write_settings(tmp_path / "node.yaml", settings)
    done = await trio.run_process(
        [sys.executable, "-m", "runtime.node", "--config", str(config)],
        capture_stderr=True,
        check=False,
    )
    said = done.stderr.decode()
    assert done.returncode == 2
    assert said.startswith("torpor: no cluster secret: copy identity/cluster.secret from")
    assert "security.cluster_secret_file" in said
    assert said.count("\n") == 1
    assert not (tmp_path / "data" / FILE).exists()


def test_P60_node_joins_once_and_rejects_the_secret_of_another_cluster(tmp_path: Path) -> None:
    first, second, third = (tmp_path / name for name in ("first", "second", "third"))
    for directory in (first, second, third):
        directory.mkdir()
    found_cluster(first)
    join_cluster(second, first / DIRECTORY / SECRET)
    mine, theirs = load(first), load(second)
    assert (mine.secret, mine.peer) != (theirs.secret, theirs.peer)
    assert mine.secret == theirs.secret
    assert ((second / DIRECTORY / SECRET).stat().st_mode & 0o777) == 0o600
    with Store(first) as one, Store(second) as two:
        assert one.facts()["cluster"] == two.facts()["cluster"] == cluster_id(mine.secret)
        assert mine.secret.hex() not in cluster_id(mine.secret)
        assert ("joined" in one.facts(), "joined" in two.facts()) == (False, True)
    join_cluster(second, None)  # every later start
    assert load(second) == theirs
    # The secret of another cluster is refused: a directory that has one keeps it.
    found_cluster(third)
    (third / FILE).unlink()
    with pytest.raises(IdentityUnusable, match="two clusters"):
        join_cluster(third, first / DIRECTORY / SECRET)


@pytest.mark.slow
def test_P60_a_store_with_the_secret_of_another_cluster_does_not_start(tmp_path: Path) -> None:
    config = write_settings(tmp_path / "node.yaml", sections(tmp_path, {}))
    data = tmp_path / "data"
    data.mkdir()
    found_cluster(data)
    secret = data / DIRECTORY / SECRET
    text = secret.read_text()
    secret.write_text(text[:-2] + ("0" if text[-2] != "0" else "1") + "\n")
    done = subprocess.run(
        [sys.executable, "-m", "runtime.node", "--config", str(config)],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 2
    assert "restore the secret that belongs to this store" in done.stderr
