"""Names the columns of a result as the keys of a JSON object, for the gateway and the command."""

from __future__ import annotations

from collections.abc import Sequence


def distinct(columns: Sequence[str]) -> list[str]:
    """Return distinct keys for the columns. The second column with a name gets the suffix ``:1``,
    the third ``:2``, and so on."""
    taken = set(columns)
    if len(taken) == len(columns):
        return [*columns]
    following: dict[str, int] = {}
    names: list[str] = []
    for column in columns:
        name = column
        n = following.get(column, 0)
        if n:
            while (name := f"{column}:{n}") in taken:
                n += 1
            taken.add(name)
        following[column] = n + 1
        names.append(name)
    return names
