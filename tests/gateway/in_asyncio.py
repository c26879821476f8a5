"""Runs an asynchronous test on asyncio, as a gateway worker would, instead of on trio."""

import asyncio
from collections.abc import Callable
from functools import wraps
from typing import Any


def in_asyncio(test: Callable[..., Any]) -> Callable[..., None]:
    return wraps(test)(lambda **fixtures: asyncio.run(test(**fixtures)))
