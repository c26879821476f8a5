"""The random names and choices that affect what is stored, or in which order.

They come from the operating system, unless a task sets another generator, as a simulation does.
Credentials and salts must never be predictable, so they use :mod:`secrets` instead.
"""

from __future__ import annotations

import random
from contextvars import ContextVar
from typing import Final

_OF_THE_SYSTEM: Final = random.SystemRandom()
CURRENT: Final = ContextVar[random.Random]("randomness", default=_OF_THE_SYSTEM)


def name(size: int = 8) -> str:
    """Return ``size`` random bytes in hexadecimal."""
    return CURRENT.get().randbytes(size).hex()


def number() -> int:
    """Return a random id from 1 to 2**62."""
    return CURRENT.get().getrandbits(62) + 1
