"""The format of the flight recorder, whose recordings replay an engine.

A recording holds an engine's inputs and effects as bytes. Each segment begins with the engine's
whole state, so that it can be replayed alone. A recording may come from another machine. So reading
trusts nothing, and makes only classes of this protocol.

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
"""The first line of each segment. The number is the version of the format of frames and header."""
_HEAD: Final = 16
_CHECK: Final = 8
_COMPRESS_ABOVE: Final = 16 << 10
"""This is well below the size of a full message, of which a join has thousands."""
_ZLIB: Final = b"\x78"
"""The first byte of a zlib stream. No CBOR array begins with it."""
_EXPANDED: Final = 1 << 30
"""The most bytes that a compressed payload may expand to."""


class RecordingError(ValueError):
    """The bytes cannot be replayed. The error's text says why."""


class EmptySegment(RecordingError):
    """A crash came before the first step of the segment was written."""


@frozen
class Header:
    """The start of a segment: which program recorded it, and when."""

    shape: bytes
    """The :data:`SHAPE` of the program that made the recording."""
    version: str
    """The name of that program's version, as it is shown to people."""
    wall: int
    """When the segment began, in Unix µs. ``clock`` is the same moment on the inputs' clock."""
    clock: int
    follows: int
    """The number of the segment before this one, or 0 when a new process began."""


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
"""A digest of every class and field that a recording may contain. A recording with another shape
cannot be read."""


def _decoded(kind: type, data: bytes, what: str) -> Any:
    """Decode a value. The decoder is built lazily, so a node that only records starts faster."""
    try:
        return decoder(kind)(loads(data))
    except (ValueError, AssertionError, TypeError) as error:
        raise RecordingError(f"{what}: {error}") from error


# --- engines and effects --------------------------------------------------------------------------


def checkpoint(node: Node) -> bytes:
    """Encode the engine's complete state. Equal histories give equal bytes."""
    return cbor2.dumps(_encode_checkpoint(Checkpoint(node.now, node.state)))


def restored(data: bytes) -> Node:
    """Return the engine of a :func:`checkpoint`, ready to continue. Raises
    :class:`RecordingError`."""
    found: Checkpoint = _decoded(Checkpoint, data, "the checkpoint")
    return Node.resumed(found.state, found.now)


def effects_as_bytes(wanted: Effects) -> bytes:
    """Encode a step's effects. Equal effects give equal bytes, and a step without effects gives
    empty bytes."""
    return b"" if wanted == NOTHING else cbor2.dumps(_encode_effects(wanted))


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


def step_as_bytes(given: Input, outcome: Effects | Exception) -> bytes:
    """Return the payload of one step: its input, and its effects or what it raised."""
    if isinstance(outcome, Exception):
        step = Step(given, None, error_as_text(outcome))
    else:
        step = Step(given, effects_as_bytes(outcome))
    return cbor2.dumps(_encode_step(step))


class Writer:
    """Makes the bytes of one segment, in order. It does not write to a file."""

    def __init__(self) -> None:
        self._chain = b""

    def begin(self, header: Header, state: bytes) -> bytes:
        """Return the bytes that begin the segment. ``state`` is a :func:`checkpoint`."""
        return MAGIC + self.frame(cbor2.dumps(_encode_header(header))) + self.frame(state)

    def frame(self, payload: bytes) -> bytes:
        """Return a frame with this payload, chained to all frames before it."""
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
    """A validated segment. ``torn`` is the number of bytes of a last frame that a crash cut off."""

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
    found: list[bytes] = []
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
        found.append(_expanded(payload, at) if payload.startswith(_ZLIB) else payload)
        at = end
    return found, len(data) - at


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
    return RecordingError(f"it is damaged at byte {at}: what stands there was never written so")
