"""How far a member of a database is on its way to sleep."""

from __future__ import annotations

from typing import Literal

from attrs import frozen

Stage = Literal["staying", "closing", "voted", "following", "stopping"]


@frozen
class Leaving:
    """How far a member has come on its way into a sleep, and the epoch of that sleep. It is never
    durable, since a vote must not outlive its process (P32).

    - ``staying``: no sleep concerns it.
    - ``closing``: a proposal closed its door. It votes once no query is in flight (P30).
    - ``voted``: it waits for the commit. A newer promise makes the vote void (P32).
    - ``following``: the others sleep without its vote. It stops once no query is in flight (P33).
    - ``stopping``: it obeys the commit or the record, or has obeyed it, and stays in this stage
      until it wakes."""

    stage: Stage
    epoch: int = 0
    index: int = -1
    """The index at which it was asked to read its copy (P34), or -1. The question belongs to this
    vote, so nothing that was begun for it is taken for an answer in the next one (F334)."""


STAYING = Leaving("staying")
