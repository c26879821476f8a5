"""What the claims of another issuer's token grant, if a user has had a say in them."""

from __future__ import annotations

import json
import time
from contextlib import suppress
from typing import Any, Final

import jwt
import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from runtime.common.requests.calls import Caller
from runtime.common.requests.problems import ApiError
from runtime.common.trust.credentials import Issuer
from runtime.common.trust.tokens import Tokens

SECRET: Final = b"a secret of more than thirty-two bytes"
ISSUER: Final = Issuer("HS256", SECRET, "torpor", "shop")
NESTED: Final = evolve(ISSUER, scope_claim="meta.scope", database_claim="meta.database")
USUAL: Final = {"scope": "write", "database": "t-acme"}


def caller_of(claims: dict[str, Any], *issuers: Issuer) -> Caller:
    payload = {"aud": "torpor", "exp": time.time() + 600, **USUAL, **claims}
    token = jwt.encode(payload, jwt.Key.from_secret(SECRET))
    return Tokens(issuers or (ISSUER,), time.time).verified(token).caller


def rejection_of(claims: dict[str, Any], *issuers: Issuer) -> str:
    with pytest.raises(ApiError) as caught:
        caller_of(claims, *issuers)
    assert caught.value.type == "unauthorized"
    return caught.value.detail


@pytest.mark.parametrize("pattern", ["*", "t-*", "*-acme", "t-a*e"])
def test_pattern_needs_the_issuers_own_setting(pattern: str) -> None:
    assert "set allow_patterns" in rejection_of({"database": pattern})
    assert caller_of({"database": pattern}, evolve(ISSUER, allow_patterns=True)).opens("t-acme")


@pytest.mark.parametrize(
    "name",
    [
        *("", "t-", "t-ACME", "org_2NNEqL2nrIRdJ194ndJqAHwEfxC", " t-acme", "t-acme\n", "t-acme\0"),
        *("t-\N{FULLWIDTH LATIN SMALL LETTER A}cme", "t-%61cme", "t-acm?", "t-[a]cme", "a,b"),
        *("payroll/staff", "../staff", ["t-acme"], {"t-acme": True}, 7, True),
    ],
    ids=ascii,
)
def test_database_is_one_exact_name_and_is_never_normalized(name: object) -> None:
    assert "names no database" in rejection_of({"database": name})


@pytest.mark.parametrize(
    ("claim", "max_scope", "expected"),
    [
        ("openid profile admin", "write", "write"),
        ("openid profile admin", "admin", "admin"),
        ("read operator", "admin", "read"),
        ("write", "read", "read"),
        (["offline_access", "read"], "write", "read"),
        (["admin", "read", 7, ["write"]], "write", "write"),
    ],
)
def test_scope_is_a_string_or_an_array_and_is_at_most_that_of_the_issuer(
    claim: object, max_scope: str, expected: str
) -> None:
    assert caller_of({"scope": claim}, evolve(ISSUER, max_scope=max_scope)).scope == expected


@pytest.mark.parametrize(
    "claim", [None, "", [], "WRITE", "rewrite", "x\N{NO-BREAK SPACE}write", ["x write"]], ids=ascii
)
def test_role_that_only_resembles_a_scope_grants_nothing(claim: object) -> None:
    assert "names none of" in rejection_of({"scope": claim})


def test_issuer_signs_only_for_its_application() -> None:
    for claims in ({}, {"app": None}, {"app": "shop"}):
        assert caller_of(claims).app == "shop"
    for other in ("payroll", "", "*", ["shop"], False):
        assert "signs only for that application" in rejection_of({"app": other})


def test_audience_chooses_between_applications_and_no_other_claim_does() -> None:
    both = ISSUER, evolve(ISSUER, audience="hr", application="payroll")
    assert caller_of({}, *both).app == "shop"
    assert caller_of({"aud": "hr"}, *both).app == "payroll"
    assert "signs only for" in rejection_of({"app": "payroll"}, *both)
    assert "several applications" in rejection_of({"aud": ["torpor", "hr"], "app": "shop"}, *both)


@pytest.mark.parametrize("prefix", ["", "https://example.org/", "custom:", "torpor_", "db-"])
@pytest.mark.parametrize("beside", ["application_claim", "scope_claim", "database_claim"])
def test_row_limit_counts_with_the_prefix_of_any_other_claim(prefix: str, beside: str) -> None:
    name = getattr(ISSUER, beside)
    issuer = evolve(ISSUER, **{beside: prefix + name})
    claims = {prefix + name: USUAL.get(name)}
    assert caller_of(claims | {f"{prefix}row_limit": 5}, issuer).row_limit == 5
    assert caller_of(claims | {"row_limit": 5}, issuer).row_limit == 5
    assert "number of rows" in rejection_of(claims | {f"{prefix}row_limit": "5"}, issuer)


@pytest.mark.parametrize(("other", "expected"), [(None, 5), (0, 5), (9, 5), (2, 2)])
def test_row_limit_is_not_lifted_by_another(other: int | None, expected: int) -> None:
    for nested, top in ((5, other), (other, 5)):
        claims = {"meta": USUAL | {"row_limit": nested}, "row_limit": top}
        assert caller_of(claims, NESTED).row_limit == expected


@pytest.mark.parametrize("value", ["t-globex", None])
def test_claim_with_a_dot_in_its_name_does_not_override_a_nested_one(value: str | None) -> None:
    assert "twice" in rejection_of({"meta": USUAL, "meta.database": value}, NESTED)


@pytest.mark.parametrize(
    ("subject", "expected"),
    [("ada", "ada"), (7, "7"), ("a\ud800", "a?"), ("a" * 999, "a" * 256)],
    ids=["text", "number", "surrogate", "long"],
)
def test_any_subject_can_be_audited(subject: object, expected: str) -> None:
    caller = caller_of({"iss": "idp", "sub": subject})
    assert dict(caller.audited_claims) == {"iss": "idp", "sub": expected}


VALUES: Final = st.recursive(
    st.none()
    | st.integers(-1, 9)
    | st.sampled_from(["*", "t-*", "t-acme", "admin", "read admin", "operator", "payroll"])
    | st.text("at-*?[] ", max_size=5),
    lambda values: st.lists(values, max_size=2),
    max_leaves=3,
)
NAMES: Final = ["app", "scope", "database", "database_id", "generation", "row_limit", "iss", "sub"]


@given(st.dictionaries(st.sampled_from(NAMES), VALUES, max_size=3))
def test_no_claims_grant_more_than_writing_one_database(claims: dict[str, Any]) -> None:
    payload = {"aud": "torpor", "exp": time.time() + 600, **USUAL, **claims}
    # jwt.encode would reject an iss that is not a string.
    token = jwt.PyJWS().encode(json.dumps(payload).encode(), jwt.Key.from_secret(SECRET))
    with suppress(ApiError):
        caller = Tokens((ISSUER,), time.time).verified(token).caller
        assert (caller.app, caller.may("admin"), caller.incarnation) == ("shop", False, "")
        for name in ("a", "t-a", "t-acme"):
            assert caller.opens(name) == (name == payload["database"])
