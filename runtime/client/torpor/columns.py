"""Makes the column names of a result unique, so that the gateway and the ``torpor`` command can use
them as the keys of a JSON object."""

from __future__ import annotations

from collections.abc import Sequence


def distinct(columns: Sequence[str]) -> list[str]:
    """Return distinct keys for the columns. The second column with a name gets the suffix ``:1``,
    the third ``:2``, and so on."""
    taken = set(columns)
    if len(taken) == len(columns):
        return [*columns]
    next_suffix: dict[str, int] = {}
    names: list[str] = []
    for column in columns:
        name = column
        n = next_suffix.get(column, 0)
        if n:
            while (name := f"{column}:{n}") in taken:
                n += 1
            taken.add(name)
        next_suffix[column] = n + 1
        names.append(name)
    return names
