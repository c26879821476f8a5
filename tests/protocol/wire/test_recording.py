"""The file format of recordings. A whole recording reads back, a torn end is reported, damage is
detected anywhere, and decoding yields only the protocol's own classes."""

from __future__ import annotations

from typing import Any

import cbor2
import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from protocol import inputs, recording
from protocol.effects import NOTHING, Effects
from protocol.limits import SECOND
from protocol.node import Config, Node
from protocol.recording import EmptySegment, Header, RecordingError, Segment, Writer
from protocol.wire.structure import CodecError, decoder, encoder
from tests.protocol.solo import Solo
from tests.protocol.values import values

HEADER = Header(recording.SHAPE, "0.1.0", 1_800_000_000_000_000, 0, 0)


def recorded() -> tuple[bytes, list[tuple[Any, Effects]]]:
    """Record a database that is created, sleeps and wakes. Return the bytes and the steps."""
    steps: list[tuple[Any, Effects]] = []
    real = Node.step

    def step(node: Node, input: Any) -> Effects:
        wanted = real(node, input)
        steps.append((input, wanted))
        return wanted

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Node, "step", step)
        Solo().awake().asleep().query()
    writer = Writer()
    data = writer.begin(HEADER, recording.checkpoint(Node(Solo().config)))
    return data + b"".join(
        writer.frame(recording.step_as_bytes(fed, wanted)) for fed, wanted in steps
    ), steps


LIFE, STEPS = recorded()
BEGINNING = len(Writer().begin(HEADER, recording.checkpoint(Node(Solo().config))))


def test_recording_returns_the_inputs_and_effects_that_were_written() -> None:
    segment = recording.read(LIFE)
    assert (segment.header, segment.torn, len(segment)) == (HEADER, 0, len(STEPS))
    for step, (fed, wanted) in zip(segment.steps(), STEPS, strict=True):
        assert (step.input, step.effects) == (fed, recording.effects_as_bytes(wanted))
        assert recording.effects_of(recording.effects_as_bytes(wanted)) == wanted


ANY_INPUT = st.one_of([values(kind) for kind in inputs.Input.__args__])


@pytest.mark.slow
@given(ANY_INPUT)
def test_every_input_can_be_recorded(input: Any) -> None:
    writer = Writer()
    data = (
        writer.begin(HEADER, b"")
        + writer.frame(recording.step_as_bytes(input, NOTHING))
        + writer.frame(recording.step_as_bytes(input, KeyError("x")))
    )
    first, second = recording.read(data).steps()
    assert first == recording.Step(input, b"")
    assert second == recording.Step(input, None, "KeyError: 'x'")


@pytest.mark.parametrize("cut", range(1, 60))
def test_torn_end_of_a_recording_is_reported_and_earlier_steps_are_kept(cut: int) -> None:
    segment = recording.read(LIFE[:-cut])
    assert len(segment) < len(STEPS)
    assert segment.torn > 0
    assert [step.input for step in segment.steps()] == [fed for fed, _ in STEPS[: len(segment)]]


def test_trailing_zeros_count_as_a_torn_end() -> None:
    """A file can end in zeros after a power failure."""
    segment = recording.read(LIFE + bytes(4096))
    assert (len(segment), segment.torn) == (len(STEPS), 4096)


@pytest.mark.parametrize("lost", [1, 3, 7, 15, 16, 20])
def test_zeros_within_the_last_step_count_as_a_torn_end(lost: int) -> None:
    """A file can end in zeros after a power failure."""
    segment = recording.read(LIFE[:-lost] + bytes(lost))
    assert len(segment) == len(STEPS) - 1
    assert segment.torn > 0


@given(st.integers(0, BEGINNING - 1))
def test_segment_cut_within_its_header_is_reported_as_empty(length: int) -> None:
    with pytest.raises(EmptySegment):
        recording.read(LIFE[:length])


@given(st.integers(0, len(LIFE) - 1), st.integers(1, 255))
def test_any_changed_byte_is_reported_as_damage(at: int, flip: int) -> None:
    data = bytearray(LIFE)
    data[at] ^= flip
    assume(data[-1])  # A trailing zero would look like a power failure.
    with pytest.raises(RecordingError, match=r"damaged at byte|does not begin with"):
        recording.read(bytes(data))


def test_removed_step_is_reported_as_damage() -> None:
    writer = Writer()
    frames = [
        writer.begin(HEADER, b""),
        *(writer.frame(recording.step_as_bytes(inputs.Tick(n), NOTHING)) for n in range(3)),
    ]
    assert len(recording.read(b"".join(frames))) == 3
    with pytest.raises(RecordingError, match="damaged"):
        recording.read(b"".join([*frames[:2], frames[3]]))


def test_recording_of_another_format_names_the_version_that_wrote_it() -> None:
    data = Writer().begin(Header(b"otherwise", "9.9.9", 0, 0, 0), b"")
    with pytest.raises(
        RecordingError,
        match=r"torpor 9\.9\.9 of shape .*: replay it with the program that recorded it",
    ):
        recording.read(data)


HOSTILE = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.text(max_size=5)
    | st.binary(max_size=5)
    | st.floats(),
    lambda inner: (
        st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=3), inner, max_size=3)
    ),
    max_leaves=20,
)


@pytest.mark.slow
@given(HOSTILE)
def test_well_framed_garbage_is_rejected(payload: Any) -> None:
    writer = Writer()
    state = cbor2.dumps(payload)
    data = writer.begin(HEADER, state) + writer.frame(state)
    segment: Segment = recording.read(data)
    with pytest.raises(RecordingError, match="step 1"):
        list(segment.steps())
    with pytest.raises(RecordingError, match="the checkpoint"):
        recording.restored(segment.state)
    with pytest.raises(RecordingError, match="effects"):
        recording.effects_of(state)


def test_restored_checkpoint_has_the_same_state_and_the_same_bytes() -> None:
    solo = Solo(workers=(3, 1, 2)).awake()
    for name in ("orders", "stock"):
        solo.query(name)
    solo.wait(SECOND)
    data = recording.checkpoint(solo.node)
    again = recording.restored(data)
    assert again.state == solo.node.state
    assert again.deadline == solo.node.deadline
    assert recording.checkpoint(again) == data


def test_checkpoint_does_not_depend_on_the_insertion_order_of_sets() -> None:
    texts = [f"peer{n}" for n in range(50)]
    one, other = Node(Config("p1")), Node(Config("p1"))
    one.state.rejected_peers.update(texts)
    for text in reversed(texts):
        other.state.rejected_peers.add(text)
    assert recording.checkpoint(one) == recording.checkpoint(other)


@pytest.mark.parametrize(
    ("kind", "value", "bad"),
    [
        (dict[str, int], {"b": 1, "a": 2}, [["b", "1"]]),
        (set[int], {3, 1}, [1, None]),
        (int | str | float, 1.5, b"bytes"),
        (inputs.Tick | inputs.PeerConnected, inputs.PeerConnected(1, "p"), [2, [1]]),
    ],
)
def test_generic_structures_round_trip_and_reject_wrong_types(
    kind: Any, value: Any, bad: Any
) -> None:
    encode, decode = encoder(kind), decoder(kind)
    assert decode(cbor2.loads(cbor2.dumps(value if encode is None else encode(value)))) == value
    with pytest.raises(CodecError):
        decode(bad)
