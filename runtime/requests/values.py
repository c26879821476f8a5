"""SQL values in the JSON of requests and responses."""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import Meta, Struct

Integer = Annotated[int, Meta(ge=-(2**63), le=2**63 - 1)]


class Typed(Struct, frozen=True, gc=False, forbid_unknown_fields=True):
    """Bytes as ``base64``. In an argument also an infinite number, as ``real``."""

    base64: bytes | msgspec.UnsetType = msgspec.UNSET
    real: Literal["Infinity", "-Infinity"] | msgspec.UnsetType = msgspec.UNSET


Argument = None | bool | Integer | float | str | Typed
BigIntegers = Literal["number", "text"]
