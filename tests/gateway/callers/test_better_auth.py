"""A real node accepts the tokens of a real provider, whose users choose their own claims."""

from __future__ import annotations

import json
import shutil
import subprocess
import uuid
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import httpx
import jwt
import pytest
from attrs import frozen
from hypothesis import example, given
from hypothesis import strategies as st

from runtime.cli.spawned.cluster import node_rpc
from tests.examples.project import TOOLS
from tests.launcher import APP, Node, blocking, blocking_cluster
from tests.waits import until

pytestmark = [pytest.mark.real, pytest.mark.tools]

ALGORITHMS: Final = ("EdDSA", "ES256", "RS256", "PS256")
PROVIDERS: Final = {name: name for name in ALGORITHMS} | {"rotating": "EdDSA"}
"""The algorithm of each provider of ``better_auth.mjs``, by its name, which is also its ``iss``."""
PAYROLL: Final = "payroll"
"""An application for which no provider signs. It has databases of the same names as ``APP``."""
DATABASES: Final = ("t-acme", "t-own", "t-own-copy")
"""The tenant of another user, that of the user under test, and a fork of the first."""
FIELDS: Final = ("app", "scope", "row_limit", "database_id", "generation", "iss", "aud")
USUAL: Final[dict[str, Any]] = dict.fromkeys(FIELDS) | {"scope": "write"}


@frozen
class User:
    """A user who has signed up at a provider, and owns one organization."""

    http: httpx.Client

    def update(self, path: str, fields: dict[str, Any]) -> httpx.Response:
        return self.http.post(path, json=fields)

    def set_fields(self, fields: dict[str, Any]) -> None:
        """Set the user's additional fields, which Better Auth takes as JSON text."""
        texts = {name: json.dumps(value) for name, value in fields.items()}
        self.update("update-user", texts).raise_for_status()

    def token(self) -> str:
        return self.http.get("token").raise_for_status().json()["token"]


@contextmanager
def signed_up(origin: str, provider: str, slug: str, **fields: Any) -> Generator[User]:
    with httpx.Client(base_url=f"{origin}/{provider}/", headers={"Origin": origin}) as http:
        user = User(http)
        account = {"name": "Ada", "email": f"{uuid.uuid4()}@example.org", "password": "a password"}
        user.update("sign-up/email", account).raise_for_status()
        user.set_fields(USUAL | fields)
        user.update("organization/create", {"name": "Ada's", "slug": slug}).raise_for_status()
        yield user


@pytest.fixture(scope="module")
def origin(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    directory = tmp_path_factory.mktemp("better-auth")
    program = shutil.copy(Path(__file__).with_name("better_auth.mjs"), directory)
    (directory / "node_modules").symlink_to(TOOLS / "node_modules")
    command = [TOOLS / "bin/node", program]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            url = process.stdout.readline().strip()
            assert url, "Better Auth did not start: run `make test-tools`"
            yield url
        finally:
            process.kill()


@pytest.fixture(scope="module")
def node(origin: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    issuers = [
        {
            "algorithm": algorithm,
            "jwks_url": f"{origin}/{name}/jwks",
            "issuer": name,
            "audience": "torpor",
            "application": APP,
        }
        for name, algorithm in PROVIDERS.items()
    ]
    directory = tmp_path_factory.mktemp("cluster")
    with blocking_cluster(directory, 1, security={"jwt": issuers}) as (only,):
        payroll = blocking(node_rpc, only, "key create", app=PAYROLL, scope="admin")["key"]
        for app, key in ((APP, only.key), (PAYROLL, payroll)):
            with gateway(only, key) as http:
                for name in DATABASES[:2]:
                    sql = f"CREATE TABLE t AS SELECT '{app}/{name}' AS x UNION SELECT ''"
                    http.post("exec", json={"database": name, "sql": sql}).raise_for_status()
        with gateway(only, only.key) as http:
            http.post("fork", json={"database": "t-acme", "name": "t-own-copy"}).raise_for_status()
        yield only


def gateway(node: Node, token: str) -> httpx.Client:
    headers = {"Authorization": f"Bearer {token}"}
    url = f"{node.gateway}/v1/database/"
    return httpx.Client(base_url=url, headers=headers, timeout=60, verify=False)


def opened(node: Node, token: str) -> list[str]:
    """Return ``APP/NAME`` of each database whose rows the token can read."""
    with gateway(node, token) as http:
        responses = [
            http.post("query", json={"database": name, "sql": "SELECT max(x) AS x FROM t"})
            for name in DATABASES
        ]
    assert {response.status_code for response in responses} <= {200, 401, 403}
    return [response.json()["items"][0]["x"] for response in responses if response.is_success]


@pytest.mark.parametrize("algorithm", ALGORITHMS[1:])
def test_token_of_each_algorithm_opens_its_tenant(node: Node, origin: str, algorithm: str) -> None:
    with signed_up(origin, algorithm, "own", scope=["member", "read"]) as user:
        token = user.token()
    assert jwt.get_unverified_header(token)["alg"] == algorithm
    assert opened(node, token) == [f"{APP}/t-own"]


def test_first_token_of_a_rotated_key_works(node: Node, origin: str) -> None:
    def key_of(token: str) -> str:
        return jwt.get_unverified_header(token)["kid"]

    with signed_up(origin, "rotating", "own", scope="read") as user:
        old = user.token()
        assert opened(node, old) == [f"{APP}/t-own"]
        new = until(lambda: key_of(token := user.token()) != key_of(old) and token)
    assert opened(node, new) == opened(node, old) == [f"{APP}/t-own"]


@pytest.fixture(scope="module")
def user(origin: str) -> Iterator[User]:
    with signed_up(origin, "EdDSA", "acme"), signed_up(origin, "EdDSA", "own") as second:
        yield second


def choose(user: User, slug: str, fields: dict[str, Any]) -> str:
    """Set the organization's slug and the user's fields, and return a token."""
    user.update("organization/update", {"data": {"slug": slug}}).raise_for_status()
    user.set_fields(USUAL | fields)
    return user.token()


def test_provider_cannot_sign_in_the_name_of_another(node: Node, user: User) -> None:
    with gateway(node, choose(user, "own", {"iss": "rotating"})) as http:
        assert http.get("list").status_code == 401


def test_row_limit_holds_and_the_audit_log_names_the_user(node: Node, user: User) -> None:
    token = choose(user, "own", {"row_limit": 1})
    with gateway(node, token) as http:
        deleted = http.post("exec", json={"database": "t-own", "sql": "DELETE FROM t"})
        assert deleted.json()["type"].endswith("forbidden")
    with gateway(node, choose(user, "own", {})) as http:
        # The gateway audits an export, and the node audits a fork.
        http.get("export", params={"database": "t-own"}).raise_for_status()
        assert http.post("fork", json={"database": "t-own", "name": "t-own"}).status_code == 409

    def entries() -> dict[str, Any]:
        page = blocking(node_rpc, node, "audit", key="jwt")
        return {entry["operation"]: entry["arguments"] for entry in page["entries"]}

    until(lambda: {"export", "fork"} <= entries().keys())
    subject = user.http.get("get-session").json()["user"]["id"]
    for arguments in entries().values():
        assert (arguments["iss"], arguments["sub"]) == ("EdDSA", subject)


SLUGS: Final = st.just("own") | st.lists(
    st.sampled_from(["*", "?", "[a-z]", "acme", "ACME", "own", "%2a", " ", ",", "/", "\n", "\0"]),
    min_size=1,
    max_size=3,
).map("".join)
WORDS: Final = st.sampled_from(
    ["admin", "operator", "read", "openid admin", "*", "", APP, PAYROLL, "torpor", "ES256"]
)
VALUES: Final = st.none() | WORDS | st.lists(WORDS, max_size=2) | st.integers(-1, 2)
STRINGS: Final = dict.fromkeys(("name", "image", "iss", "aud"), WORDS)
"""Better Auth signs no token if one of these is not a string."""
CHOICES: Final = st.lists(st.sampled_from([*FIELDS, "name", "image"]), max_size=2).flatmap(
    lambda names: st.fixed_dictionaries({name: STRINGS.get(name, VALUES) for name in names})
)


@given(SLUGS, CHOICES)
@example("own", {})
@example("*", {})
@example("own*", {})
@example("ACME", {})
@example("own", {"app": PAYROLL})
@example("own", {"scope": "openid admin"})
@example("own", {"scope": ["admin"], "app": APP})
def test_no_choice_of_a_user_opens_more_than_the_users_tenant(
    node: Node, user: User, slug: str, fields: dict[str, Any]
) -> None:
    if slug == "acme":
        assert user.update("organization/update", {"data": {"slug": slug}}).status_code == 400
        return
    token = choose(user, slug, fields)
    own = [f"{APP}/t-own"] if slug == "own" else []
    assert opened(node, token) in ([], own)
    if not fields:
        assert opened(node, token) == own
    with gateway(node, token) as http:
        listed = http.get("list").json().get("databases", [])
        assert set(listed) <= {f"t-{slug}"}
        for endpoint, body in (
            ("exec", {"database": "t-acme", "sql": "DELETE FROM t"}),
            ("fork", {"database": "t-own", "name": "t-acme-copy"}),
            ("drop", {"database": "t-own"}),
            ("create-token", {"database": "t-own"}),
        ):
            assert http.post(endpoint, json=body).status_code in (401, 403)
