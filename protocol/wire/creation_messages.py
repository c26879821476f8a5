"""Messages that store a birth, and what becomes of it, before either counts.

A majority of the known nodes stores a birth before its founder starts (P11). If the coordinator
then falls silent, a member decides what becomes of the birth. A majority of the members stores that
decision before any other node learns of it (P12). A message that comes late, again or out of order
does nothing (:mod:`protocol.wire.messages`).
"""

from __future__ import annotations

from attrs import frozen

from protocol.wire.node_messages import Counted
from protocol.wire.records import Attempt, Creation
from protocol.wire.rows import Outcome


@frozen
class StoreCreation:
    """Direct, to every known node: store this birth under this attempt, durably, before the founder
    starts (P11). ``attempt`` is the birth's own, unless another coordinator carries the birth
    on."""

    creation: Creation
    attempt: Attempt


@frozen
class CreationStored:
    """Direct: the birth is stored under this attempt. Or it is refused, because the name is
    promised to an attempt with the number ``higher``. ``life`` and ``known`` are as in a
    :class:`CreateResponse`."""

    incarnation: str
    attempt: Attempt
    stored: bool
    higher: int = 0
    life: int = 1
    known: tuple[Counted, ...] = ()


@frozen
class StoreOutcome:
    """Direct, to each member, from the holder of the outcome's epoch: promise that epoch and store
    this outcome, durably, unless you have promised a newer epoch (P12)."""

    outcome: Outcome


@frozen
class OutcomeStored:
    """Direct: the outcome is stored. A member that refuses answers with how it stands instead
    (P4)."""

    incarnation: str
    epoch: int


@frozen
class LookupRequest:
    """Direct, to every known node: is there a database of this name? The answer is its record, or
    :class:`LookupMiss`. Nothing is promised (R23)."""

    token: str
    internal: str


@frozen
class LookupMiss:
    """Direct: this node has no record of the name. It is not ``sure`` if it has stored a birth of
    it, which may have been finished elsewhere (F203)."""

    token: str
    sure: bool
