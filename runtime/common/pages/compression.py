"""Decompression with a limit. No other module of a node decompresses anything.

A few bytes of either format can stand for gigabytes, and the size that a frame announces is only a
claim. So each caller names the most that it expects, and no more than that is ever allocated.
"""

from __future__ import annotations

import zlib
from typing import Final, Literal

import zstandard

_WINDOW_BITS: Final = {"zlib": zlib.MAX_WBITS, "gzip": zlib.MAX_WBITS + 16}


def decompress(data: bytes, form: Literal["zlib", "gzip", "zstd"], limit: int) -> bytes:
    """The contents of one compressed stream. A zstd frame must have its size in its header.

    Raises:
        ValueError: The stream is damaged, or its contents have more than ``limit`` bytes.
    """
    too_large = ValueError(f"the compressed data is cut short, or has more than {limit} bytes")
    try:
        if form == "zstd":
            # The library allocates the announced size, and fails if the contents exceed it.
            if not 0 <= zstandard.frame_content_size(data) <= limit:
                raise too_large
            return zstandard.decompress(data)
        stream = zlib.decompressobj(_WINDOW_BITS[form])
        contents = stream.decompress(data, limit + 1)
    except (zlib.error, zstandard.ZstdError) as error:
        raise ValueError(str(error)) from None
    if len(contents) > limit or not stream.eof:
        raise too_large
    return contents


def gzip_prefix(data: bytes, size: int) -> bytes:
    """Return up to ``size`` bytes from the beginning of a gzip stream, which may be cut short.
    Raises ValueError if that part is damaged."""
    try:
        return zlib.decompressobj(_WINDOW_BITS["gzip"]).decompress(data, size)
    except zlib.error as error:
        raise ValueError(str(error)) from None
