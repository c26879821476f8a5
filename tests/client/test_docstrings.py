"""Editors show the client's docstrings to users, so they have to match the signatures."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable

import pytest

import torpor
from torpor import dbapi

CLASSES = [
    getattr(torpor, prefix + name)
    for prefix in ("", "Async")
    for name in ("Admin", "Client", "Database", "Transaction", "Stream")
]
PUBLIC = [
    torpor.Admin,
    torpor.AsyncAdmin,
    torpor.Client,
    torpor.AsyncClient,
    dbapi.connect,
    dbapi.Cursor.execute,
] + [
    method
    for owner in CLASSES
    for name, method in vars(owner).items()
    if inspect.isfunction(method) and not name.startswith("_")
]


@pytest.mark.parametrize("function", PUBLIC, ids=lambda function: function.__qualname__)
def test_a_public_docstring_lists_exactly_the_arguments(function: Callable[..., object]) -> None:
    text = inspect.getdoc(function)
    assert text
    section = text.partition("Args:\n")[2].partition("\n\n")[0]
    parameters = [name for name in inspect.signature(function).parameters if name != "self"]
    assert re.findall(r"(?m)^    (\w+): ", section) == parameters
