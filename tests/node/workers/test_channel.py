"""Tests of the formats on which a node and its workers must agree: frames, API keys and problem
documents."""

from __future__ import annotations

import re
from typing import get_args

import cbor2
import hypothesis.strategies as st
import orjson
import pytest
from attrs import evolve
from hypothesis import given, settings

from protocol import inputs, workers
from runtime.common.channel import frames
from runtime.common.channel.frames import (
    FRAME_BYTES,
    ChannelBroken,
    FrameReader,
    check_sender,
    decode,
    encode,
    pack,
    request_of,
    worker_of,
)
from runtime.common.requests import problems
from runtime.common.trust.credentials import Issuer, TokenKey
from runtime.common.trust.key_ring import KeyRing, digest_of, id_of, local_key, new_key

NUMBERS = st.integers(0, 2**31)
TEXTS = st.text(max_size=20)
REQUESTS = st.builds(request_of, NUMBERS, NUMBERS)
HOPS = st.lists(st.builds(workers.Hop, TEXTS, TEXTS, st.binary(max_size=32)), max_size=3).map(tuple)
DIGESTS = st.binary(min_size=32, max_size=32).map(bytes.hex)
KEYS = st.builds(local_key, DIGESTS, st.just("app"), st.sampled_from(["read", "admin"]))
ANY_FRAME = st.one_of(
    st.just(frames.Lease()),
    st.builds(
        frames.WorkerConfig,
        st.dictionaries(TEXTS, TEXTS, max_size=3),
        st.dictionaries(TEXTS, TEXTS, max_size=3),
        st.lists(
            st.builds(Issuer, TEXTS, st.binary(max_size=9), TEXTS, TEXTS, TEXTS), max_size=2
        ).map(tuple),
        st.lists(st.builds(TokenKey, TEXTS, st.binary(max_size=32), NUMBERS), max_size=2).map(
            tuple
        ),
        NUMBERS,
    ),
    st.builds(workers.Keys, st.none(), st.lists(KEYS, max_size=3).map(tuple), st.booleans()),
    st.builds(frames.Gate, TEXTS, TEXTS, TEXTS, NUMBERS, st.booleans(), TEXTS),
    st.builds(workers.Forget, TEXTS),
    st.builds(frames.Answer, REQUESTS, TEXTS, TEXTS),
    st.builds(workers.Route, REQUESTS, TEXTS, TEXTS, TEXTS, HOPS),
    st.builds(
        frames.SealedReplica,
        TEXTS,
        TEXTS,
        TEXTS,
        NUMBERS,
        st.booleans(),
        TEXTS,
        st.lists(NUMBERS).map(tuple),
        NUMBERS,
        HOPS,
        st.booleans(),
    ),
    st.builds(workers.ReadSealed, NUMBERS, NUMBERS, TEXTS, TEXTS),
    st.builds(workers.SealedAck, NUMBERS, NUMBERS, TEXTS, NUMBERS, NUMBERS),
    st.builds(
        workers.TrustGateways, st.none(), st.lists(st.binary(max_size=32), max_size=3).map(tuple)
    ),
    st.builds(frames.Names, REQUESTS, st.lists(TEXTS, max_size=4).map(tuple), TEXTS),
    st.builds(workers.WorkerJoined, NUMBERS, NUMBERS),
    st.builds(frames.Alive, NUMBERS),
    st.builds(frames.Echo),
    st.builds(workers.DatabaseRequest, NUMBERS, REQUESTS, TEXTS, TEXTS, st.booleans()),
    st.builds(frames.ListNames, NUMBERS, REQUESTS, TEXTS, TEXTS, TEXTS),
    st.builds(workers.GateAck, NUMBERS, NUMBERS, TEXTS, NUMBERS, NUMBERS),
    st.builds(workers.Used, NUMBERS, NUMBERS, TEXTS, NUMBERS, NUMBERS),
)


@pytest.mark.slow
@given(st.lists(ANY_FRAME, max_size=6), st.integers(1, 50))
@settings(max_examples=40)
def test_frames_are_decoded_however_their_bytes_are_split(
    sent: list[frames.ToWorker | frames.FromWorker], piece: int
) -> None:
    wire = b"".join(map(pack, sent))
    reader = FrameReader()
    got = [frame for i in range(0, len(wire), piece) for frame in reader.feed(wire[i : i + piece])]
    assert got == sent


ROUTED = workers.Route(request_of(1, 1), "i", "a", "b", ())
PARTS = cbor2.loads(encode(ROUTED))[1]


def changed(frame: frames.Frame, *fields: object) -> bytes:
    """The bytes of a frame of this kind with other fields."""
    code, _ = cbor2.loads(encode(frame))
    return cbor2.dumps([code, fields])


@pytest.mark.parametrize(
    "payload",
    [
        b"",
        b"\xff\xff",
        cbor2.dumps({"a": 1}),
        cbor2.dumps([]),
        cbor2.dumps([99]),
        cbor2.dumps([-1]),
        cbor2.dumps(["Lease"]),
        changed(frames.Lease(), 1, 1),
        changed(workers.Forget("i"), 5),
        changed(ROUTED, *PARTS[:-1], [["p", "g"]]),
        changed(ROUTED, *PARTS[:-1], [["p", "g", "text"]]),
    ],
)
def test_malformed_frame_breaks_the_channel(payload: bytes) -> None:
    with pytest.raises(ChannelBroken):
        decode(payload)


def test_channel_carries_only_the_inputs_that_a_worker_may_give() -> None:
    """A worker must not be able to create a key, retire a node or report that a worker has left."""
    carried = set(get_args(frames.Frame)) & set(get_args(inputs.Input))
    assert {kind.__name__ for kind in carried} == {
        "WorkerJoined",
        "DatabaseRequest",
        "DescribeDatabase",
        "RevokeTokens",
        "ReadSealed",
        "SealedReadServed",
        "SealedAck",
        "GateAck",
        "Used",
        "LeaderSuspected",
        "LeaseWanted",
        "Backlog",
    }


@pytest.mark.parametrize(
    "frame",
    [
        workers.Forget("i"),
        workers.WorkerLeft(0, 1),
        workers.GateAck(0, 2, "i", 1, 0),
        workers.DatabaseRequest(0, request_of(2, 1), "app", "name"),
        frames.RqlitedInUse(2, "i", in_use=False),
        workers.RevokeTokens(0, -1, "i"),
        frames.ListNames(1, request_of(2, 1), "app"),
    ],
    ids=lambda frame: type(frame).__name__,
)
def test_worker_cannot_speak_for_the_node_an_operator_or_another_worker(frame: object) -> None:
    check_sender(workers.GateAck(0, 1, "i", 1, 0), 1)
    check_sender(workers.DatabaseRequest(0, request_of(1, 1), "app", "name"), 1)
    with pytest.raises(ChannelBroken):
        check_sender(frame, 1)


def test_integer_is_accepted_for_a_float_field_of_a_frame() -> None:
    assert decode(encode(frames.WorkerConfig({}, drain_s=2))).drain_s == 2.0


def test_oversized_frame_is_rejected_by_sender_and_receiver() -> None:
    with pytest.raises(ChannelBroken):
        FrameReader().feed((FRAME_BYTES + 1).to_bytes(4, "big"))
    with pytest.raises(ChannelBroken):
        pack(frames.Names(request_of(1, 1), tuple("x" * 100 for _ in range(FRAME_BYTES // 100))))


@given(NUMBERS, NUMBERS)
def test_request_number_identifies_its_worker(worker: int, n: int) -> None:
    assert worker_of(request_of(worker, n)) == worker
    assert request_of(worker, n) != request_of(worker + 1, n)


def test_R36_a_key_is_found_by_its_digest_alone_and_carries_its_application() -> None:
    key, digest = new_key()
    other, _ = new_key()
    assert re.fullmatch(r"torpor_[0-9a-f]{8}_[A-Za-z0-9_-]{22}", key)
    assert digest == digest_of(key)
    assert key not in repr(frames.WorkerConfig({digest: "app"})), "nor its digest in a log"
    assert digest not in repr(frames.WorkerConfig({digest: "app"}))
    ring = KeyRing({digest: "app"}, {})
    found = ring.find(key)
    assert found is not None
    assert (found.app, found.scope) == ("app", "admin")
    for wrong in (other, digest, key[:-1], key + "x", "", "torpor_", key.upper(), key + "é"):
        assert ring.find(wrong) is None
    assert id_of(key) == key[7:15]
    assert [id_of(text) for text in (digest, "", "torpor_", key.upper(), key + "é", "x" + key)] == [
        None
    ] * 6


def test_R36_key_does_not_match_another_digest_with_the_same_prefix() -> None:
    key, digest = new_key()
    neighbour = digest[:8] + "0" * 56
    assert KeyRing({neighbour: "theirs"}, {}).find(key) is None
    ring = KeyRing({neighbour: "theirs", digest: "ours"}, {digest: "read"})
    assert ring.find(key) == local_key(digest, "ours", "read")


def test_later_key_update_from_the_directory_replaces_the_earlier_one() -> None:
    key, digest = new_key()
    ring = KeyRing({}, {})
    ring.put([local_key(digest, "app", "write")])
    ring.put([evolve(local_key(digest, "app", "write"), revoked=True)])
    found = ring.find(key)
    assert found is not None
    assert found.revoked


@pytest.mark.parametrize("kind", sorted(problems.TYPES))
def test_every_problem_is_an_rfc_9457_document(kind: str) -> None:
    document = orjson.loads(problems.ApiError(kind, "because").document("r1"))
    assert document["type"] == f"urn:torpor:problem:{kind}"
    assert 400 <= document["status"] <= 599
    assert document["title"]
    cause, _, advice = document["detail"].partition("; ")
    assert (cause, document["request_id"]) == ("because", "r1")
    assert ("idempotency key" in advice) if kind == "may-have-committed" else not advice
    assert "may_have_committed" not in document
    assert (
        orjson.loads(problems.ApiError(kind, "", True).document("r1"))["may_have_committed"] is True
    )


def test_every_problem_of_the_engine_is_in_the_table() -> None:
    from protocol.effects import Problem

    assert set(get_args(Problem)) <= problems.TYPES
