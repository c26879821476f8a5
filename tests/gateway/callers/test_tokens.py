"""The cluster's tokens at real gateways, whose nodes are behind or trust another issuer too."""

from __future__ import annotations

import os
import time
from pathlib import Path

import jwt
import pytest

from runtime.common.trust.credentials import Issuer
from tests.gateway.gateway_world import World, gateway, kind_of, post, prepare, rqliteds
from tests.gateway.pair_world import USERS, certificate, pair
from tests.gateway.transaction import Transaction, failure_of

pytestmark = pytest.mark.real


async def bearer(world: World, database: str = "users") -> dict[str, str]:
    async with world.client() as admin:
        issued = await post(admin, "create-token", database=database)
    return {"Authorization": f"Bearer {issued.json()['token']}"}


async def test_the_token_of_a_dropped_database_opens_no_newer_one(tmp_path: Path) -> None:
    certificates = [certificate(tmp_path, name) for name in ("outside", "member", "third")]
    with rqliteds(tmp_path, "one") as running:
        await running["one"].ready()
        async with pair(certificates, running["one"].url) as both:
            await prepare(both.member, "CREATE TABLE t (n)")
            for world, problem in ((both.member, "unauthorized"), (both.outside, "not-a-member")):
                world.engine.outdated[USERS] = "one-users"
                async with world.client(headers=await bearer(world)) as current:
                    assert (await post(current, "query", sql="SELECT * FROM t")).status_code == 200
                world.engine.outdated[USERS] = "dropped"
                async with world.client(headers=await bearer(world)) as old:
                    for endpoint, sql in (("query", "SELECT * FROM t"), ("exec", "DROP TABLE t")):
                        assert kind_of(await post(old, endpoint, sql=sql)) == problem
                    assert not (await old.get("/v1/database/export?database=users")).is_success

            member = both.member
            async with member.client() as owner, member.client(headers=await bearer(member)) as old:
                theirs = Transaction(owner)
                await theirs.do("INSERT INTO t VALUES (1)")
                stolen = Transaction(old, theirs.token, theirs.steps)
                assert failure_of(await stolen.send("SELECT * FROM t")) == "forbidden"
                await theirs.commit()

            member.engine.outdated["one", "gone"] = "dropped too"
            async with member.client(headers=await bearer(member, "gone")) as old:
                written = await post(old, "exec", database="gone", sql="CREATE TABLE t (n)")
                assert kind_of(written) == "unauthorized"
            assert [ask.creates for ask in member.engine.ways() if ask.name == "gone"] == [False]


async def test_R90_a_token_of_scope_admin_issues_none_that_outlives_it() -> None:
    issuer = Issuer("HS256", os.urandom(32), "torpor", "one", max_scope="admin")
    claims = {"aud": "torpor", "exp": time.time() + 3600, "app": "one", "scope": "admin"}
    claims["database"] = "users"
    headers = {"Authorization": f"Bearer {jwt.encode(claims, jwt.Key.from_secret(issuer.key))}"}
    async with gateway({USERS: ""}, issuers=(issuer,)) as w, w.client(headers=headers) as client:
        assert kind_of(await post(client, "create-token")) == "forbidden"
        assert (await post(client, "revoke-tokens")).status_code == 200


async def test_R91_with_a_domain_a_database_has_a_host_name_of_its_own() -> None:
    databases = {USERS: "", ("one", "a_b"): ""}
    async with gateway(databases, domain="db.example.org") as world, world.client() as client:
        for name, host, expected in (
            ("users", "api.example.org", "users.db.example.org"),
            ("users", "api.example.org:9443", "users.db.example.org:9443"),
            ("a_b", "[::1]:9443", "[::1]:9443/db/a_b/"),
        ):
            path = f"/v1/organizations/one/databases/{name}"
            found = await client.get(path, headers={"Host": host})
            assert found.json()["database"]["Hostname"] == expected
