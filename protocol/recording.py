"""The file format of the flight recorder, from whose recordings an engine's steps are replayed.

A recording holds an engine's inputs and effects as bytes. It consists of files, the *segments*.
Each segment begins with the engine's whole state, so that it can be replayed alone. A recording may
come from another machine. So the reader validates everything, and creates only instances of the
engine's own classes.

A segment is :data:`MAGIC`, then frames. A frame has 4 bytes of length, their complement, 8 bytes
that chain it to all frames before it, and the payload in CBOR (``protocol.wire.structure``). The
first frame is the :class:`Header`, the second the :class:`Checkpoint`, and each further one a
:class:`Step`. A large payload is compressed with zlib. If the file ends within its last frame, a
crash cut that frame off, and it counts as never written. Anything else that does not fit is damage.
"""

from __future__ import annotations

import hashlib
import zlib
from collections.abc import Iterator
from typing import Any, Final, cast

import cbor2
from attrs import frozen

from protocol import limits
from protocol.effects import NOTHING, Effects
from protocol.inputs import Input
from protocol.node import Node
from protocol.state.node import NodeState
from protocol.wire.structure import Encode, decoder, encoder, loads, spelled

MAGIC: Final = b"torpor flight recording 1\n"
"""The first line of each segment. Its number is the version of the format of the frames and the
header."""
_HEAD: Final = 16
"""The bytes of a frame before its payload: the length, its complement, and the checksum."""
_CHECK: Final = 8
_COMPRESS_ABOVE: Final = 16 << 10
"""A payload of more bytes than this is compressed. That includes the steps with full messages, of
which a node that joins a large cluster receives thousands."""
_ZLIB: Final = b"\x78"
"""The first byte of a zlib stream. No CBOR array begins with this byte, so it shows that a payload
is compressed."""
_EXPANDED: Final = 1 << 30
"""The most bytes that a compressed payload may expand to."""


class RecordingError(ValueError):
    """A recording is damaged, or cannot be replayed by this program. The message says why."""


class EmptySegment(RecordingError):
    """The segment has nothing to replay, because it ends within its header or its checkpoint, as
    after a crash of the node just when it began the segment."""


@frozen
class Header:
    """The start of a segment: which program recorded it, and when."""

    shape: bytes
    """The :data:`SHAPE` of the program that made the recording."""
    version: str
    """The name of that program's version, as it is shown to people."""
    wall: int
    """When the segment began, in Unix µs. ``clock`` is the same moment on the node's monotonic
    clock, which the inputs use."""
    clock: int
    follows: int
    """The number of the segment that this one continues, or 0 if this is the first segment after a
    start of the node."""


@frozen
class Checkpoint:
    """The complete state of an engine between two steps."""

    now: int
    state: NodeState


@frozen
class Step:
    """One recorded step. ``effects`` is the output of :func:`effects_as_bytes`, or None if the step
    raised ``error``."""

    input: Input
    effects: bytes | None
    error: str = ""


_encode_header: Final = cast("Encode", encoder(Header))
_encode_checkpoint: Final = cast("Encode", encoder(Checkpoint))
_encode_step: Final = cast("Encode", encoder(Step))
_encode_effects: Final = cast("Encode", encoder(Effects))

SHAPE: Final = hashlib.blake2b(
    "\n".join(spelled(kind) for kind in (Checkpoint, Step, Effects)).encode(), digest_size=8
).digest()
"""A digest of the names and types of all classes and fields that a recording may contain. This
program can read only recordings that were made with the same digest."""


def _decoded(kind: type, data: bytes, what: str) -> Any:
    """Decode ``data`` as a value of the class ``kind``, or raise :class:`RecordingError` with
    ``what`` in its message. The decoder is built on first use, so that a node which only records
    starts faster."""
    try:
        return decoder(kind)(loads(data))
    except (ValueError, AssertionError, TypeError) as error:
        raise RecordingError(f"{what}: {error}") from error


# --- engines and effects --------------------------------------------------------------------------


def checkpoint(node: Node) -> bytes:
    """Encode the engine's complete state. Two engines that have had the same inputs give the same
    bytes."""
    return cbor2.dumps(_encode_checkpoint(Checkpoint(node.now, node.state)))


def restored(data: bytes) -> Node:
    """Return an engine with the state that :func:`checkpoint` has encoded, ready for its next step.
    Raises :class:`RecordingError`."""
    saved: Checkpoint = _decoded(Checkpoint, data, "the checkpoint")
    return Node.resumed(saved.state, saved.now)


def effects_as_bytes(effects: Effects) -> bytes:
    """Encode a step's effects. Equal effects give equal bytes, and a step without effects gives
    empty bytes."""
    return b"" if effects == NOTHING else cbor2.dumps(_encode_effects(effects))


def effects_of(data: bytes) -> Effects:
    """Decode the output of :func:`effects_as_bytes`. Raises :class:`RecordingError`."""
    return _decoded(Effects, data, "effects") if data else NOTHING


def error_as_text(error: Exception) -> str:
    """Return the text that is recorded for a step that raised ``error``."""
    return f"{type(error).__name__}: {error}"[: limits.DETAIL]


# --- writing --------------------------------------------------------------------------------------


def packed(payload: bytes) -> bytes:
    """Return a payload as it is stored. It is compressed if it is large, unless it is compressed
    already."""
    if len(payload) <= _COMPRESS_ABOVE or payload.startswith(_ZLIB):
        return payload
    return zlib.compress(payload, 1)


def step_as_bytes(step_input: Input, outcome: Effects | Exception) -> bytes:
    """Return the payload of one step: its input, and its effects or what it raised."""
    if isinstance(outcome, Exception):
        step = Step(step_input, None, error_as_text(outcome))
    else:
        step = Step(step_input, effects_as_bytes(outcome))
    return cbor2.dumps(_encode_step(step))


class Writer:
    """Encodes the frames of one segment, which must be passed to it in order. It only returns
    bytes, and the caller writes them to a file."""

    def __init__(self) -> None:
        self._chain = b""

    def begin(self, header: Header, state: bytes) -> bytes:
        """Return the bytes that begin the segment. ``state`` is a :func:`checkpoint`."""
        return MAGIC + self.frame(cbor2.dumps(_encode_header(header))) + self.frame(state)

    def frame(self, payload: bytes) -> bytes:
        """Return the bytes of the next frame, with this payload. Its checksum also covers all
        frames before it."""
        payload = packed(payload)
        length = len(payload)
        self._chain = _check(self._chain, payload)
        return (
            length.to_bytes(4, "big")
            + (length ^ 0xFFFFFFFF).to_bytes(4, "big")
            + self._chain
            + payload
        )


def _check(chain: bytes, payload: bytes) -> bytes:
    return hashlib.blake2b(payload, digest_size=_CHECK, key=chain).digest()


# --- reading --------------------------------------------------------------------------------------


@frozen
class Segment:
    """One file of a recording, whose checksums have been validated. ``state`` is its encoded
    checkpoint. ``torn`` is the number of bytes at its end that belong to an incomplete frame, which
    a crash has left."""

    header: Header
    state: bytes
    torn: int
    _steps: tuple[bytes, ...]

    def __len__(self) -> int:
        return len(self._steps)

    def steps(self) -> Iterator[Step]:
        """Yield every step, in order. Raises :class:`RecordingError`."""
        for number, payload in enumerate(self._steps, 1):
            yield _decoded(Step, payload, f"step {number}")


def read(data: bytes) -> Segment:
    """Parse a segment, and validate all its checksums. Raises :class:`RecordingError`."""
    if not data.startswith(MAGIC):
        if MAGIC.startswith(data):
            raise EmptySegment("a crash came before its first step")
        raise RecordingError(f"it does not begin with {MAGIC.decode().strip()!r}")
    frames, torn = _frames(data)
    if frames:
        header: Header = _decoded(Header, frames[0], "the header")
        if header.shape != SHAPE:
            raise RecordingError(
                f"torpor {header.version} of shape {header.shape.hex()} recorded it, "
                f"this one has the shape {SHAPE.hex()}: "
                "replay it with the program that recorded it"
            )
        if len(frames) > 1:
            return Segment(header, frames[1], torn, tuple(frames[2:]))
    raise EmptySegment("a crash came before its first step")


def _frames(data: bytes) -> tuple[list[bytes], int]:
    """Return the payloads of the complete frames, and the number of bytes of a cut-off frame after
    them."""
    payloads: list[bytes] = []
    # After a power failure the file may have its full length, but zeros in place of its last bytes.
    written = len(data.rstrip(b"\0"))
    chain = b""
    at = len(MAGIC)
    while len(data) - at >= _HEAD:
        length = int.from_bytes(data[at : at + 4], "big")
        if length ^ int.from_bytes(data[at + 4 : at + 8], "big") != 0xFFFFFFFF:
            if at + 8 > written:
                break
            raise _damaged(at)
        end = at + _HEAD + length
        if end > len(data):
            break
        payload = data[at + _HEAD : end]
        chain = _check(chain, payload)
        if chain != data[at + 8 : at + _HEAD]:
            if end > written:
                break
            raise _damaged(at)
        payloads.append(_expanded(payload, at) if payload.startswith(_ZLIB) else payload)
        at = end
    return payloads, len(data) - at


def _expanded(payload: bytes, at: int) -> bytes:
    stream = zlib.decompressobj()
    try:
        expanded = stream.decompress(payload, _EXPANDED)
    except zlib.error:
        raise _damaged(at) from None
    if not stream.eof:
        raise _damaged(at)
    return expanded


def _damaged(at: int) -> RecordingError:
    return RecordingError(f"it is damaged at byte {at}: the data there is not what was recorded")
