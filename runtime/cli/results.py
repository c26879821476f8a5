"""Prints results as ``table``, ``csv``, ``json``, ``ndjson`` or ``line``.

Programs get exact values: in JSON, NULL and an empty text differ, and blobs and infinity are
objects, as from the gateway. A second column with the same name gets the key ``name:1``. A terminal
gets no control characters from the data. Only ``table`` holds all rows in memory.
"""

from __future__ import annotations

import base64
import csv
import json
from collections.abc import Iterable, Sequence
from typing import Final

from rich import box
from rich.console import Console
from rich.table import Table

from runtime.sql.columns import distinct
from torpor.values import Value, json_value

MODES: Final = ("table", "csv", "json", "ndjson", "line")


def write(
    console: Console, mode: str, columns: Sequence[str], rows: Iterable[Sequence[Value]]
) -> None:
    out = console.file
    keys = distinct(columns)
    if mode == "table":
        table = Table(*columns, box=box.SIMPLE_HEAD, pad_edge=False)
        for column in table.columns:
            column.overflow = "fold"
        for row in rows:
            table.add_row(*map(_shown, row))
        console.print(table, markup=False, highlight=False)
    elif mode == "csv":
        writer = csv.writer(out, lineterminator="\n")
        writer.writerow(columns)
        writer.writerows(["" if value is None else _text(value) for value in row] for row in rows)
    elif mode == "json":
        out.write("[")
        for number, row in enumerate(rows):
            item = dict(zip(keys, map(json_value, row), strict=True))
            out.write((", " if number else "") + json.dumps(item, ensure_ascii=False))
        out.write("]\n")
    elif mode == "ndjson":
        for row in rows:
            item = dict(zip(keys, map(json_value, row), strict=True))
            out.write(json.dumps(item, ensure_ascii=False) + "\n")
    else:
        width = max(map(len, columns), default=0)
        for row in rows:
            lines = (
                f"{name:>{width}} = {_shown(value)}"
                for name, value in zip(columns, row, strict=True)
            )
            out.write("\n".join(lines) + "\n\n")
    out.flush()


def _text(value: Value) -> str:
    return base64.b64encode(value).decode() if isinstance(value, bytes) else str(value)


def _shown(value: Value) -> str:
    if value is None:
        return "NULL"
    if isinstance(value, bytes):
        return f"x'{value[:32].hex()}'" + (f"… {len(value)} bytes" if len(value) > 32 else "")
    return "".join(c if c.isprintable() or c == "\n" else repr(c)[1:-1] for c in str(value))
