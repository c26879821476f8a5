"""A worker finds the parameters of a statement as SQLite does, but without its parser (F281)."""

from __future__ import annotations

import subprocess
import sys

from hypothesis import given
from hypothesis import strategies as st

from runtime.gateway.sql.arguments import parameters
from runtime.gateway.sql.rules import own_parser

INSIDE = st.text("?:@$#a1é(-/ ", max_size=5)
TOKENS = st.one_of(
    st.sampled_from(
        [
            "?",
            "?12",
            ":a",
            "@é",
            "$a::b(x'y)",
            "#a",
            ":::a",
            "a$b",
            "1.5e3",
            "x'00'",
            "(",
            ")",
            ",",
            "-",
            "/",
            "*",
            "\ufeff$a",
        ]
    ),
    *(
        INSIDE.map(form.format)
        for form in ("'{0}''{0}\"'", '"{}\'"', "`{}[`", "[{}']", "/*{}'\n*/", "--{}'\n")
    ),
)


@given(st.lists(TOKENS), st.sampled_from(" ,+"))
def test_F281_parameters_are_where_the_parser_sees_them(tokens: list[str], between: str) -> None:
    sql = between.join(tokens)
    seen = own_parser().tokenize(sql)
    assert parameters(sql) == [
        (t["offset"], t["text"]) for t in seen if t["category"] == "parameter"
    ]


def test_F281_to_bind_arguments_needs_no_parser() -> None:
    script = (
        "import sys; sys.modules['syntaqlite'] = None\n"
        "from runtime.gateway.sql.arguments import Blob, bind\n"
        "assert bind('SELECT :a', {'a': Blob(b'')}, 1).sql == 'SELECT unhex(:a)'"
    )
    subprocess.run([sys.executable, "-c", script], check=True)
