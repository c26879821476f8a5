"""A real Prometheus with the shipped rules notices what a customer's libSQL client sees (R64)."""

from __future__ import annotations

import shutil
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import httpx
import pytest
import trio
import yaml

from tests.console.console_world import CONFIGS
from tests.examples.project import project
from tests.launcher import blocking, blocking_cluster
from tests.ports import free_port

pytestmark = [pytest.mark.real, pytest.mark.tools, pytest.mark.long]

WRITES = """node --input-type=module -e '
  import { createClient } from "@libsql/client";
  const { TORPOR_URL, TORPOR_KEY } = process.env;
  const db = createClient({ url: `${TORPOR_URL}/db/acme/`, authToken: TORPOR_KEY });
  await db.execute("CREATE TABLE t (id PRIMARY KEY)");
  console.log("created");
  setInterval(() => db.execute("INSERT INTO t VALUES (1)").catch(() => {}), 500);'"""


def test_failing_writes_of_a_libsql_client_fire_an_alert_and_constraints_do_not(
    tmp_path: Path,
) -> None:
    metrics, web = free_port(), free_port()
    config = yaml.safe_load((CONFIGS / "prometheus.yaml").read_text())
    config["scrape_configs"][0]["static_configs"][0]["targets"] = [f"127.0.0.1:{metrics}"]
    (tmp_path / "prometheus.yml").write_text(yaml.safe_dump(config))
    shutil.copy(CONFIGS / "alerts.yaml", tmp_path)
    program = shutil.which("prometheus") or Path(sys.prefix) / "bin/prometheus"
    # Debian's build has its own defaults for both paths, in /etc and /var.
    options = ["--config.file=prometheus.yml", "--storage.tsdb.path=data"]
    options.append(f"--web.listen-address=127.0.0.1:{web}")

    def query(expression: str) -> list[object]:
        with suppress(httpx.HTTPError):
            reply = httpx.get(f"http://127.0.0.1:{web}/api/v1/query", params={"query": expression})
            return reply.raise_for_status().json()["data"]["result"]
        return []

    async def until(expression: str) -> None:
        with trio.fail_after(360):  # The rule waits for two minutes.
            while not query(expression):
                assert server.poll() is None, "Prometheus has exited"
                await trio.sleep(1)

    each = [{"metrics": {"listen": f"127.0.0.1:{metrics}"}}, {}, {}]
    with (
        blocking_cluster(tmp_path / "nodes", each=each) as (first, *others),
        project(tmp_path / "project", first).start(WRITES) as writer,
        subprocess.Popen([program, *options], cwd=tmp_path) as server,
    ):
        try:
            assert writer.stdout.readline() == "created\n", writer.stderr.read()
            blocking(until, 'increase(torpor_requests_total{problem="sql-error"}[5m]) > 60')
            assert query('ALERTS{alertname="TorporRequestsFail"}') == []
            for node in others:
                blocking(node.killed)
            blocking(until, 'ALERTS{alertname="TorporRequestsFail", alertstate="firing"}')
        finally:
            server.terminate()
