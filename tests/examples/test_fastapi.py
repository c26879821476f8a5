"""The example of ``specs/guide/fastapi.md`` on three real nodes, under requests."""

from __future__ import annotations

import shutil
import threading
from collections import Counter
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import httpx
import pytest
from attrs import define, field

from runtime.cli.spawned.cluster import node_rpc
from tests.docs.blocks import ROOT, blocks
from tests.examples.project import python_project
from tests.launcher import Node, blocking
from tests.ports import free_port
from tests.waits import until, until_asleep
from torpor import Client

pytestmark = [pytest.mark.real, pytest.mark.slow]

PUSHES, SERVES, USES, DEPLOYS, UNDOES, DOWNGRADES, CORRECTS = (
    block for block in blocks("example") if block.page == "specs/guide/fastapi.md"
)
QUIET = [f"quiet{number}" for number in range(10)]
"""With these, the first two waves of a rollout have their eleven databases without the sleeper."""
SLEEPER = "sleeper"


@define
class Traffic:
    """Four clients vote for one task of ``acme``, one adds tasks, and one reads another tenant.
    They use the server at ``port``, and any response but a success ends the test."""

    port: str
    acknowledged: Counter[str] = field(factory=Counter)
    _ended: threading.Event = field(factory=threading.Event)
    _futures: list = field(factory=list)

    def request(self, method: str, path: str, http=httpx) -> httpx.Response:
        response = http.request(method, f"http://localhost:{self.port}/{path}", timeout=60)
        return response.raise_for_status()

    def _repeat(self, name: str, method: str, path: str) -> None:
        with httpx.Client(verify=False) as http:
            while not self._ended.wait(0.2):
                self.request(method, path, http)
                self.acknowledged[name] += 1

    @contextmanager
    def running(self) -> Generator[None]:
        clients = [(f"voter{number}", "POST", "acme/tasks/1/vote") for number in range(4)]
        clients.append(("adder", "POST", "acme/tasks?title=more"))
        clients.append(("reader", "GET", f"{QUIET[0]}/tasks"))
        with ThreadPoolExecutor(len(clients)) as threads:
            self._futures[:] = [threads.submit(self._repeat, *client) for client in clients]
            try:
                yield
            finally:
                self._ended.set()
                for future in self._futures:
                    future.result()

    def switch(self, port: str) -> None:
        """Send the requests to another server, and wait until each client has used it."""
        self.port = port
        before = self.acknowledged.copy()

        def has_switched() -> bool:
            for future in self._futures:
                assert not future.done(), future.exception()
            counts = (self.acknowledged - before).values()
            return sum(count >= 2 for count in counts) == len(self._futures)

        until(has_switched)


def test_example_deploys_rolls_back_and_deploys_again_under_requests(
    three: list[Node], tmp_path: Path
) -> None:
    node = three[0]
    shutil.copytree(ROOT / "specs/examples/tasks", tmp_path / "tasks")
    here = python_project(tmp_path, node, UVICORN_ACCESS_LOG="0")

    with ExitStack() as stack:
        client = stack.enter_context(Client(node.app, [three[1].gateway], node.key))

        def serve() -> str:
            port = str(free_port())
            server = stack.enter_context(here.start(SERVES.text.replace("3000", port)))
            assert any("Uvicorn running" in line for line in server.stderr)
            return port

        def types_of_due() -> Counter[str | None]:
            assert traffic.request("GET", f"{SLEEPER}/tasks").json()[0]["title"] == "Sleep"
            sql = "SELECT max(type) FROM pragma_table_info('tasks') WHERE name = 'due'"
            return Counter(tenant.rows.scalar() for tenant in client.query_all(sql, match="t-*"))

        here.follow(PUSHES)
        traffic = Traffic(first := serve())
        assert '"Hello"' in here.follow(USES, port=first)
        for tenant in (*QUIET, SLEEPER):
            traffic.request("PUT", tenant)
        traffic.request("POST", f"{SLEEPER}/tasks?title=Sleep")
        blocking(node_rpc, node, "sleep", app=node.app, name=f"t-{SLEEPER}")
        asleep = blocking(until_asleep, three, f"t-{SLEEPER}")
        assert httpx.post(f"http://localhost:{first}/nobody/tasks?title=x").status_code == 404

        with traffic.running():
            here.follow(DEPLOYS)
            traffic.switch(serve())
            assert types_of_due() == {"INTEGER": 12}

            traffic.switch(first)
            assert "ahead: t-acme\n" in here.follow(UNDOES)
            assert types_of_due() == {"INTEGER": 1, None: 11}
            here.follow(DOWNGRADES)
            assert "12 of 12 databases have schema 1" in here.run("torpor migrate status")

            here.follow(CORRECTS)
            traffic.switch(serve())
            assert types_of_due() == {"VARCHAR": 12}

        tasks = traffic.request("GET", "acme/tasks").json()
        votes = sum(traffic.acknowledged[f"voter{number}"] for number in range(4))
        assert (tasks[0]["votes"], len(tasks)) == (votes, 1 + traffic.acknowledged["adder"])
        assert traffic.request("GET", f"{SLEEPER}/tasks").json() == [
            {"id": 1, "votes": 0, "title": "Sleep", "due": None}
        ]
        assert blocking(until_asleep, three, f"t-{SLEEPER}")["epoch"] == asleep["epoch"]
