"""API keys are records of the directory (R36, P23). Any node can create or revoke a key. Whatever
happens to the messages, a revocation reaches every connected node, and is never undone."""

from __future__ import annotations

import hashlib
from typing import Any

import pytest
from attrs import define, evolve
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.cluster import digest
from protocol.config import Config
from protocol.limits import SECOND
from protocol.state.node import NodeState
from protocol.wire import codec
from protocol.wire.messages import KeyUpdate, SyncKeys
from protocol.wire.records import ApiKey, join_keys
from tests.protocol.several import Several
from tests.protocol.solo import Solo
from tests.protocol.three import PEERS, Three

ID = "00c0ffee"


def fields(of: str = ID, **others: Any) -> dict[str, Any]:
    sha256 = hashlib.sha256(f"torpor_{of}_secret".encode()).digest()
    return {"id": of, "sha256": sha256, "app": "myapp", "scope": "write", **others}


def key(n: int = 0, **others: Any) -> ApiKey:
    created = {"expires": 0, "name": "", "store": "aa", **fields(f"{n:08x}"), **others}
    return ApiKey(**created)


def formed(count: int = 3, **settings: Any) -> Several:
    world = Several(count, 1, **settings)
    world.run(2 * SECOND)
    assert world.syncing() == set()
    return world


# --- among nodes ----------------------------------------------------------------------------------


def test_R36_key_creation_and_revocation_reach_all_nodes() -> None:
    world = formed()
    assert world.command("p1", ip.CreateKey, **fields()).problem is None
    world.run(SECOND // 10)
    assert world.keys == {peer: {ID: True} for peer in ("p1", "p2", "p3")}
    assert world.command("p3", ip.RevokeKey, id=ID).detail == f"key {ID} of myapp is revoked"
    world.run(SECOND // 10)
    assert world.keys == {peer: {ID: False} for peer in ("p1", "p2", "p3")}
    assert len(world.roots()) == 1


def test_lost_revocation_arrives_after_the_next_heartbeat() -> None:
    world = formed()
    world.command("p1", ip.CreateKey, **fields())
    world.run(2 * SECOND)
    world.lose = lambda _from, _to, message: isinstance(message, KeyUpdate)
    world.command("p2", ip.RevokeKey, id=ID)
    world.run(SECOND + SECOND // 10)  # Several's heartbeats come every second
    assert world.keys == {peer: {ID: False} for peer in ("p1", "p2", "p3")}


def test_revocation_tells_the_operator_which_nodes_are_down() -> None:
    world = formed()
    world.command("p1", ip.CreateKey, **fields())
    world.run(SECOND)
    world.crash("p3")
    world.run(5 * SECOND)
    detail = world.command("p1", ip.RevokeKey, id=ID).detail
    assert (
        detail
        == f"key {ID} of myapp is revoked; these nodes are down, and will refuse it when they are back: p3"
    )
    world.boot("p3")
    world.run(2 * SECOND)
    assert world.keys["p3"] == {ID: False}


def test_P23_key_changes_from_both_sides_of_a_partition_are_merged() -> None:
    world = formed(4)
    world.command("p1", ip.CreateKey, **fields())
    world.run(SECOND)
    world.partition("p1", "p2")
    world.run(SECOND)
    world.command("p1", ip.RevokeKey, id=ID)
    world.command("p3", ip.CreateKey, **fields("00000002"))
    world.run(SECOND)
    assert world.keys["p4"] == {ID: True, "00000002": True}
    world.cut = set()
    world.run(3 * SECOND)
    assert world.keys == {peer: {ID: False, "00000002": True} for peer in ("p1", "p2", "p3", "p4")}


def test_P23_P61_new_node_has_all_keys_when_it_has_synced() -> None:
    world = Several(3, 1, up=("p1", "p2"))
    world.run(2 * SECOND)
    for n in range(limits.KEYS_PAGE + 1):
        world.command("p1", ip.CreateKey, **fields(f"{n:08x}"))
    world.run(SECOND)
    world.boot("p3")
    assert not world.complete["p3"], "an unknown key may still be valid"
    world.run(SECOND)
    assert world.complete["p3"]
    assert len(world.keys["p3"]) == limits.KEYS_PAGE + 1


def test_P23_P62_lost_store_reports_its_keys_as_incomplete_until_synced() -> None:
    world = formed()
    world.query("p3")
    world.run(3 * SECOND)
    world.command("p1", ip.CreateKey, **fields())
    world.run(SECOND)
    world.crash("p3")
    world.machines["p3"].rows = {}
    world.lose = lambda _from, to, message: to == "p3" and isinstance(message, SyncKeys)
    world.boot("p3")
    world.run(2 * SECOND)
    assert not world.complete["p3"]
    world.lose = lambda _from, _to, _message: False
    world.run(7 * SECOND)
    assert world.complete["p3"]
    assert world.keys["p3"] == {ID: True}


# --- on one node ----------------------------------------------------------------------------------


def answer_to(solo: Solo, kind: Any, **fields: Any) -> fx.Answer:
    solo.requests += 1
    solo.step(kind, request=-solo.requests, **fields)
    return solo.answers[-solo.requests]


def test_P23_keys_survive_a_node_restart() -> None:
    solo = Solo()
    assert answer_to(solo, ip.CreateKey, **fields()).problem is None
    assert answer_to(solo, ip.CreateKey, **fields("00000002")).problem is None
    answer_to(solo, ip.RevokeKey, id=ID)
    solo.boot()
    assert {api_key.id: api_key.revoked for api_key in solo.node.state.keys.values()} == {
        ID: True,
        "00000002": False,
    }


def test_R61_key_creation_and_revocation_are_each_logged_once() -> None:
    solo = Solo()
    answer_to(solo, ip.CreateKey, **fields())
    answer_to(solo, ip.RevokeKey, id=ID)
    answer_to(solo, ip.RevokeKey, id=ID)
    assert [event for event in solo.events() if "key" in event] == ["key created", "key revoked"]


def test_R36_rejected_key_command_states_its_reason() -> None:
    solo = Solo()
    answer_to(solo, ip.CreateKey, **fields())
    for refused, why in (
        (fields(), "there is a key 00c0ffee already"),
        (fields("XYZ"), "'XYZ' is not the id of a key"),
        (fields("00000003", sha256=b"short"), "5 bytes are no SHA-256"),
        (fields("00000003", app="My App"), "the application name 'My App' is not valid"),
        (fields("00000003", name="a\nb"), "a key's name has at most"),
        (fields("00000003", expires=-1), "a key expires at a time after 1970"),
    ):
        answer = answer_to(solo, ip.CreateKey, **refused)
        assert (answer.problem, why in answer.detail) == ("rejected", True), answer.detail
    answer = answer_to(solo, ip.RevokeKey, id="12345678")
    assert (answer.problem, answer.detail) == ("rejected", "no key '12345678' is known here")
    answer_to(solo, ip.RevokeKey, id=ID)
    assert answer_to(solo, ip.RevokeKey, id=ID).detail == f"key {ID} of myapp was revoked before"


def test_new_worker_receives_every_key() -> None:
    solo = Solo()
    for n in range(limits.KEYS_PAGE + 1):
        answer_to(solo, ip.CreateKey, **fields(f"{n:08x}"))
    effects = solo.step(ip.WorkerJoined, worker=2)
    parts = [action for action in effects.actions if isinstance(action, fx.Keys)]
    assert {part.worker for part in parts} == {2}
    assert len({api_key.id for part in parts for api_key in part.keys}) == limits.KEYS_PAGE + 1
    assert [part.complete for part in parts] == [False, False, True], (
        "only the last part makes them complete"
    )


def test_key_is_stored_in_the_step_that_answers_the_operator() -> None:
    effects = Solo().step(ip.CreateKey, request=-1, **fields())
    assert [write.key for write in effects.writes] == [f"key/{fields()['sha256'].hex()}"]
    assert [type(action) for action in effects.actions] == [fx.Answer, fx.Keys]


# --- merging keys ---------------------------------------------------------------------------------

ONE_DIGEST = st.builds(
    ApiKey,
    st.sampled_from(["00000001", "00000002"]),
    st.just(b"d" * 32),
    st.sampled_from(["a", "b"]),
    st.sampled_from(["read", "admin"]),
    st.integers(0, 2),
    st.just(""),
    st.sampled_from(["aa", "bb"]),
    st.booleans(),
)


@pytest.mark.slow
@given(ONE_DIGEST, ONE_DIGEST, ONE_DIGEST)
def test_key_merge_is_commutative_associative_and_idempotent(
    one: ApiKey, two: ApiKey, three: ApiKey
) -> None:
    """This holds even if the immutable fields of the keys differ, which real stores never cause."""
    assert join_keys(one, two) == join_keys(two, one)
    assert join_keys(join_keys(one, two), three) == join_keys(one, join_keys(two, three))
    assert join_keys(one, one) == one
    assert join_keys(one, two).revoked == (one.revoked or two.revoked)


@define
class Rings(Three):
    """The keys of three nodes, and the messages in transit between them."""

    def play(self, step: tuple[Any, ...]) -> None:
        match step:
            case ("create", peer, n):
                self.turn(peer, lambda turn: turn.broadcast(KeyUpdate(key(n))))
            case ("revoke", peer, n) if key(n).digest in self.states[peer].keys:
                known = self.states[peer].keys[key(n).digest]
                self.turn(peer, lambda turn: turn.broadcast(KeyUpdate(evolve(known, revoked=True))))
            case ("sync", peer, other) if peer != other:
                self.sync(peer, other)
            case ("deliver", n, again) if self.flying:
                at = n % len(self.flying)
                self.deliver(*(self.flying[at] if again else self.flying.pop(at)))
            case ("lose", n) if self.flying:
                self.flying.pop(n % len(self.flying))
            case _:
                pass


HISTORY = st.lists(
    st.one_of(
        st.tuples(st.just("create"), st.sampled_from(PEERS), st.integers(0, 4)),
        st.tuples(st.just("revoke"), st.sampled_from(PEERS), st.integers(0, 4)),
        st.tuples(st.just("sync"), st.sampled_from(PEERS), st.sampled_from(PEERS)),
        st.tuples(st.just("deliver"), st.integers(0, 60), st.booleans()),
        st.tuples(st.just("lose"), st.integers(0, 60)),
    ),
    max_size=40,
)


@pytest.mark.slow
@given(HISTORY)
@settings(max_examples=150, deadline=None, suppress_health_check=[HealthCheck.too_slow])
def test_P23_nodes_converge_to_the_union_of_keys_and_revocations(
    history: list[tuple[Any, ...]],
) -> None:
    rings = Rings()
    revoked: set[str] = set()
    for step in history:
        rings.play(step)
        for state in rings.states.values():
            revoked |= {api_key.digest for api_key in state.keys.values() if api_key.revoked}
    known = {key_digest for state in rings.states.values() for key_digest in state.keys}
    rings.exchange()
    for state in rings.states.values():
        assert {key_digest: one_key.revoked for key_digest, one_key in state.keys.items()} == {
            key_digest: key_digest in revoked for key_digest in known
        }
        fresh = NodeState(Config("fresh"))
        for api_key in state.keys.values():
            digest.replace_key(fresh, api_key)
        assert digest.key_leaves(fresh) == digest.key_leaves(state), (
            "the digest is that of the keys, not of their history"
        )
    assert len({digest.root(state) for state in rings.states.values()}) == 1


def test_P23_late_key_update_does_not_undo_a_revocation() -> None:
    rings = Rings()
    rings.play(("create", "p1", 0))
    early = [delivery for delivery in rings.flying if delivery[1] == "p2"]
    rings.play(("revoke", "p1", 0))
    while rings.flying:
        rings.deliver(*rings.flying.pop(0))
    for late in early:
        rings.deliver(*late)
    assert all(
        api_key.revoked for state in rings.states.values() for api_key in state.keys.values()
    )


def test_page_of_keys_stays_below_the_bound_however_long_the_names() -> None:
    longest = key(app="a" * 63, name="\U00020000" * limits.KEY_NAME, expires=2**62, store="f" * 16)
    assert (
        len(codec.encode(SyncKeys(2**32, 2**32, (longest,) * limits.KEYS_PAGE)))
        < limits.MESSAGE_BYTES
    )


def test_sync_of_one_missing_key_sends_only_its_digest_leaf() -> None:
    rings = Rings()
    for n in range(1000):
        rings.play(("create", "p1", n))
        rings.flying = [delivery for delivery in rings.flying if n and delivery[1] == "p2"]
        while rings.flying:
            rings.deliver(*rings.flying.pop(0))
    rings.sync("p2", "p1")
    sent: list[Any] = []
    while rings.flying:
        sent.append(rings.flying[0][2])
        rings.deliver(*rings.flying.pop(0))
    assert len(rings.states["p2"].keys) == 1000
    assert sum(len(message.keys) for message in sent if isinstance(message, SyncKeys)) < 20


def test_P23_tie_break_between_duplicate_keys_is_fixed() -> None:
    """An older and a newer release have to choose the same key, so this rule may never change."""
    one = ApiKey(ID, b"k" * 32, "myapp", "read", 0, "", "aa")
    other = ApiKey(ID, b"k" * 32, "myapp", "write", 0, "", "bb")
    assert join_keys(one, other) == join_keys(other, one) == other


def test_R36_duplicate_key_id_is_rejected_among_several_keys() -> None:
    solo = Solo()
    answer_to(solo, ip.CreateKey, **fields())
    assert answer_to(solo, ip.CreateKey, **fields("00000002")).problem is None
    assert answer_to(solo, ip.CreateKey, **fields()).problem == "rejected"


def test_R36_key_name_of_exactly_the_maximum_length_is_accepted() -> None:
    solo = Solo()
    longest = "x" * limits.KEY_NAME
    assert answer_to(solo, ip.CreateKey, **fields(name=longest)).problem is None
    assert answer_to(solo, ip.CreateKey, **fields("00000002", name=longest + "x")).problem
