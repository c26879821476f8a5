"""Safeguards against overload, each with a switch."""

from __future__ import annotations

from typing import Final

from protocol.config import Config
from sim.ablations.ablation import Ablation
from sim.ablations.switches import nothing, replaced

MANY: Final = 10_000


def many(_config: Config) -> int:
    return MANY


OVERLOAD: Final[tuple[Ablation, ...]] = (
    Ablation(
        "F129",
        "everything that clients ask for starts at once",
        replaced(Config, "starts", property(many, nothing)),
        ("storm",),
    ),
)
