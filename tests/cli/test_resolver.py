"""Which cluster a command goes to, which key it sends there, and what it does if a gateway is down."""

from __future__ import annotations

import json
import shlex
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import attrs
import pytest
from click.testing import CliRunner, Result

from runtime.cli.spawned.cluster import node_rpc
from tests.launcher import Node, blocking
from torpor.cli import profiles, resolver, rpc
from torpor.cli.main import main
from torpor.cli.profiles import Profile, Profiles

DEAD = "http://127.0.0.1:1"


@pytest.fixture(autouse=True)
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run each test on a machine without a node, a profile or any variable."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr(resolver, "DATA_DIR", tmp_path / "data")
    monkeypatch.setattr(resolver, "FIRST_NODE", tmp_path / "none")
    for name in ("URL", "KEY", "DATA_DIR", "PROFILE"):
        monkeypatch.delenv(f"TORPOR_{name}", raising=False)


def torpor(line: str, code: int = 0) -> Result:
    """Run a command line, which may begin with assignments to variables."""
    words = shlex.split(line)
    environment = dict(word.split("=") for word in words if word.startswith("TORPOR_"))
    arguments = words[len(environment) :]
    result = CliRunner().invoke(main, arguments, env=environment, catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result


@contextmanager
def listener(*, hangs_up: bool = False) -> Iterator[tuple[str, list[tuple[str, str]]]]:
    """Yield the URL of a server that is no gateway, and the method and key of each request that it
    gets. It answers 404. With ``hangs_up``, it accepts a GET, and fails after it has read a POST."""
    received: list[tuple[str, str]] = []

    class Handler(BaseHTTPRequestHandler):
        def respond(self) -> None:
            self.rfile.read(int(self.headers.get("content-length", 0)))
            received.append((self.command, self.headers["authorization"].removeprefix("Bearer ")))
            if not hangs_up or self.command == "GET":
                self.send_response_only(200 if hangs_up else 404)
                self.end_headers()
                self.wfile.write(b"{}")

        do_GET = do_POST = respond  # noqa: N815 (the names of http.server)

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.005,)).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", received
        finally:
            server.shutdown()


def save_as_0_3_0(url: str, key: str) -> None:
    profiles.save(Profiles())
    saved = {"current": "prod", "profiles": {"prod": {"url": url, "key": key, "ca": ""}}}
    profiles.path().write_text(json.dumps(saved))


def add_stopped_node() -> None:
    resolver.DATA_DIR.mkdir()
    (resolver.DATA_DIR / resolver.STORE).touch()


@pytest.mark.parametrize("command", ["migrate status", "sql a/b -c 'SELECT 1'"])
@pytest.mark.parametrize(
    ("line", "keys_at_prod", "keys_at_other"),
    [
        ("{command}", {"saved"}, set()),
        ("{command} --key typed", {"typed"}, set()),
        ("TORPOR_URL={other} TORPOR_KEY=set {command}", set(), {"set"}),
        ("TORPOR_URL={other} TORPOR_KEY=set --profile prod {command}", {"saved"}, set()),
        ("TORPOR_URL={other} TORPOR_KEY=set TORPOR_PROFILE=prod {command}", {"saved"}, set()),
        ("TORPOR_URL={other} TORPOR_KEY=set {command} --url {prod}", {"saved"}, set()),
        ("TORPOR_PROFILE=prod --url {other} {command} --key typed", set(), {"typed"}),
        ("TORPOR_KEY=set {command} --url {other}", set(), {"set"}),
        # These are refused, because there is no key for the cluster or it is not clear which is meant.
        ("{command} --url {other}", set(), set()),
        ("TORPOR_URL={prod} TORPOR_KEY=set {command} --url {other}", set(), set()),
        ("TORPOR_KEY=set {command}", set(), set()),
        ("TORPOR_URL={other} TORPOR_KEY=set TORPOR_DATA_DIR=none {command}", set(), set()),
        ("--profile prod {command} --url {other} --key typed", set(), set()),
        ("--url {other} {command} --url {prod}", set(), set()),
        ("{command} --url ''", set(), set()),
        ("{command} --key ''", set(), set()),
    ],
)
def test_a_key_goes_only_to_the_cluster_that_it_was_given_for(
    command: str, line: str, keys_at_prod: set[str], keys_at_other: set[str]
) -> None:
    with listener() as (prod, at_prod), listener() as (other, at_other):
        save_as_0_3_0(prod, "saved")
        code = 1 if keys_at_prod or keys_at_other else 2
        torpor(line.format(command=command, prod=prod, other=other), code)
    assert {key for _, key in at_prod} == keys_at_prod
    assert {key for _, key in at_other} == keys_at_other


@pytest.mark.parametrize("command", ["migrate status", "sql a/b -c 'SELECT 1'"])
def test_a_local_node_comes_after_the_environment_and_before_the_profile(command: str) -> None:
    add_stopped_node()
    with listener() as (url, received):
        save_as_0_3_0(url, "saved")
        assert "no node serves" in torpor(command, 2).stderr
        torpor(f"TORPOR_URL={url} TORPOR_KEY=set {command}", 1)
    assert {key for _, key in received} == {"set"}


def test_a_suspended_local_node_does_not_hold_up_a_command_to_another_cluster(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(resolver, "_PROBE_S", 0.05)
    add_stopped_node()
    with socket.socket(socket.AF_UNIX) as suspended, listener() as (url, received):
        with rpc.short(resolver.DATA_DIR) as directory:
            suspended.bind(f"{directory}/{rpc.SOCKET}")
        suspended.listen()
        began = time.monotonic()
        torpor(f"TORPOR_URL={url} TORPOR_KEY=set nodes", 1)
        assert time.monotonic() - began < 20, "it has waited for the operation's whole timeout"
    assert received == [("GET", "set")]


@pytest.mark.parametrize(
    ("line", "error"),
    [
        (f"TORPOR_URL={DEAD} node token", "works only on a node"),
        (f"TORPOR_URL={DEAD} inspect --html out.html", "works only on a node"),
        ("--profile prod start", "--profile does not apply"),
        (f"init --url {DEAD}", "--url does not apply"),
    ],
)
def test_a_command_for_a_node_refuses_a_remote_cluster(line: str, error: str) -> None:
    add_stopped_node()
    assert error in torpor(line, 2).stderr


@pytest.mark.parametrize(
    "command",
    [
        "drop a/b",
        "drop a/b --erase --yes --json",
        "undrop a/b --replace",
        "restore a/b --at 1m",
        "restore --match a/* --at mark --yes",
        "bookmark a/b mark --delete",
        "migrate undo --match a/*",
        "migrate forget --match a/*",
        "key revoke 0123abcd",
        "token revoke a/b",
        "node retire db1 --yes",
        "upgrade finalize",
    ],
)
def test_a_command_that_destroys_something_names_its_cluster(command: str) -> None:
    with listener() as (url, _):
        save_as_0_3_0(url, "saved")
        assert torpor(command, 1).stderr.startswith(f"On the cluster at {url} (profile prod):\n")


def test_a_change_whose_response_is_lost_is_not_sent_to_the_next_gateway() -> None:
    with listener(hangs_up=True) as (first, at_first), listener() as (second, at_second):
        profiles.save(Profiles("p", {"p": Profile(DEAD, "key", more_urls=(first, second))}))
        assert "may have taken effect" in torpor("drop a/b --yes", 1).stderr
    assert [method for method, _ in at_first] == ["GET", "POST"]
    assert at_second == []


@pytest.mark.parametrize(
    ("url", "ca", "taken"),
    [
        ("https://balancer", "pinned", ["https://10.0.0.1"]),
        ("https://balancer", "", []),
        ("http://127.0.0.1:9999", "", []),  # This is a tunnel.
        ("http://10.0.0.2", "", ["http://10.0.0.3"]),
    ],
)
def test_a_profile_takes_no_address_that_may_lead_to_another_cluster(
    url: str, ca: str, taken: list[str]
) -> None:
    urls = ["https://10.0.0.1", "http://10.0.0.2", "http://10.0.0.3", "http://127.0.0.1:8080", ""]
    reported = dict(zip("abcde", urls, strict=True))
    assert Profile(url, "key", ca).with_report(reported).urls == (url, *taken)


def test_a_profile_keeps_a_node_that_is_down_and_forgets_one_that_is_retired() -> None:
    profile = Profile("https://a", "key", "pinned", reported={"b": "https://b", "c": "https://c"})
    assert profile.with_report({"a": "https://a", "b": None}).urls == ("https://a", "https://b")


@pytest.mark.real
def test_a_profile_learns_all_gateways_and_survives_a_dead_one(
    three: list[Node], tmp_path: Path
) -> None:
    node = three[0]
    key = blocking(node_rpc, node, "key create", scope="operator")["key"]
    gateways = {each.gateway for each in three}
    save_as_0_3_0(node.gateway, key)
    torpor("status")
    assert set(profiles.load().named("prod").urls) == gateways
    torpor(f"login {node.gateway} --name new --key {key}")
    profile = profiles.load().named("new")
    assert set(profile.urls) == gateways

    def put_first(url: str) -> None:
        changed = attrs.evolve(profile, url=url, more_urls=(node.gateway,))
        profiles.save(Profiles("new", {"new": changed}))

    put_first(DEAD)
    assert "3 of 3 are up" in torpor("status").stdout
    torpor(f"sql {node.app}/a -c 'CREATE TABLE t (n)'")
    torpor(f"export {node.app}/a {tmp_path}/a.db")
    # Like a frozen process, this socket lets clients connect, and never reads.
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        put_first(f"http://127.0.0.1:{frozen.getsockname()[1]}")
        torpor(f"drop {node.app}/a --yes")
    dropped = torpor(f"databases --dropped --app {node.app} --url {node.gateway}")
    assert f"{node.app}/a" in dropped.stdout


@pytest.mark.real
def test_the_url_of_the_local_node_counts_as_that_node(
    three: list[Node], monkeypatch: pytest.MonkeyPatch
) -> None:
    node, other, _ = three
    monkeypatch.setattr(resolver, "DATA_DIR", node.data)
    torpor(f"TORPOR_URL={node.gateway} TORPOR_KEY={node.key} status")
    for line in (
        f"TORPOR_URL={other.gateway} TORPOR_KEY={other.key} status",
        f"status --key {node.key}",
    ):
        assert "operator key" in torpor(line, 2).stderr
    create = f"TORPOR_KEY=wrong create {node.app}/a --data-dir {node.data}"
    torpor(f"TORPOR_URL={node.gateway} {create}", 2)
    torpor(f"TORPOR_URL={DEAD} {create}")


@pytest.mark.real
def test_key_in_the_environment_limits_all_commands_but_those_of_an_operator(
    three: list[Node], monkeypatch: pytest.MonkeyPatch
) -> None:
    node = three[0]
    monkeypatch.setattr(resolver, "DATA_DIR", node.data)
    database = f"{node.app}/kept"
    torpor(f"create {database}")
    reader = torpor(f"key create --app {node.app} --scope read").stdout.strip()
    for shell in (f"TORPOR_URL={node.gateway} TORPOR_KEY={reader}", f"TORPOR_KEY={reader}"):
        for command in (
            f"drop {database} --yes",
            f"drop {database} --erase --yes",
            f"set {database} --block-reads on",
            f"sleep {database}",
            f"key create --app {node.app} --scope admin",
            f"key revoke {reader.split('_')[1]}",
            f"migrate undo --match {node.app}/* --yes",
        ):
            assert "TORPOR_KEY" in torpor(f"{shell} {command}", 2).stderr, command
        assert "key=" not in torpor(f"{shell} console").stdout
        for command in ("status", "nodes", f"inspect {database}", "key create --scope operator"):
            torpor(f"{shell} {command}")
    torpor(f"TORPOR_KEY={node.key} drop {database} --yes")
